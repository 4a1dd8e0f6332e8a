//! Secrets, one per line.
//!
//! Everybody could sign with a public key that is taken for a secret. To find one behind any quotes or name, each word
//! of a line is decoded in every common way. A bare Ed25519 key passes, because it looks like 32 random bytes.
//!
//! About 4% of long random numbers resemble a bare RSA modulus, so the notation decides. Generators of secrets print
//! lower-case hexadecimal or padded base64, which get a warning. Other notations, such as a JWK's base64url, are refused.

use std::ops::Range;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::prelude::BASE64_STANDARD;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::RSAPublicKey;

use super::key::Key;
use super::key_set::Document;

pub(super) const REMEDY: &str =
    "create a secret with `openssl rand -hex 32 > secret`, or name public keys in PEM or as a JWKS";

const UNWRAP: &str = r"if the secret is wrapped, write it on one line, as `openssl rand -base64 64 | tr -d '\n' > secret` does";

/// The least that RFC 7518 allows for HS256.
pub(super) const SECRET_BYTES: usize = 32;

/// The bits of the smallest modulus in one line, and in several. A few ordinary secrets add up to the former.
const BITS_IN_LINE: u64 = 1024;
const BITS_IN_LINES: u64 = 2048;

/// The most lines that one wrapped key takes.
const WRAPPED_LINES: usize = 40;

/// Parts of public keys. Each is too long to appear in a random secret.
const MARKS: [&[u8]; 15] = [
    // In DER: the identifiers of RSA, of ECDSA and DSA, and of the Edwards curves; and RSA's usual exponent.
    b"\x2a\x86\x48\x86\xf7\x0d\x01\x01",
    b"\x06\x07\x2a\x86\x48\xce",
    b"\x30\x05\x06\x03\x2b\x65",
    b"\x02\x03\x01\x00\x01",
    b"-----BEGIN",
    b"\"kty\"",
    b"'kty'",
    b"ssh-rsa",
    b"ssh-ed25519",
    b"ecdsa-sha2",
    // The API keys that Supabase, Clerk and Firebase give to browsers. Supabase's older one is a JWT.
    b"\"alg\"",
    b"sb_publishable_",
    b"pk_live_",
    b"pk_test_",
    b"AIzaSy",
];

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

pub(super) fn parse(text: &str) -> Result<Document, String> {
    let lines = Vec::from_iter(text.lines().map(str::trim));
    let warning = check_for_public_keys(&lines)?;
    let mut document = Document::default();
    for (index, line) in lines.iter().enumerate() {
        if !line.is_empty() {
            check_line(&lines, index)?;
            document.keys.push(Key::secret(line));
        }
    }
    document.warning = warning;
    Ok(document)
}

fn check_line(lines: &[&str], index: usize) -> Result<(), String> {
    let line = lines[index];
    let number = index + 1;
    if line.contains("://") {
        return Err(format!(
            "line {number} has a URL: name that with --jwt-key-url"
        ));
    }
    let rule = format!("each line must be one word of at least {SECRET_BYTES} ASCII characters");
    if !line.bytes().all(|byte| byte.is_ascii_graphic()) || line.starts_with(['#', '{', '[']) {
        return Err(format!("line {number} is not a secret: {rule}: {REMEDY}"));
    }
    if line.len() < SECRET_BYTES {
        let may_be_wrapped = index > 0 && !lines[index - 1].is_empty();
        let remedy = if may_be_wrapped { UNWRAP } else { REMEDY };
        return Err(format!("line {number} is too short: {rule}: {remedy}"));
    }
    Ok(())
}

/// Refuses public keys. Returns a warning if a possible modulus may also be a random secret.
fn check_for_public_keys(lines: &[&str]) -> Result<Option<String>, String> {
    let (ambiguous, public): (Vec<_>, Vec<_>) = find_public_keys(lines)
        .into_iter()
        .partition(|range| may_be_random(&lines[range.clone()].concat()));
    for range in public {
        // The search finds an ambiguous secret again when it joins that secret with its neighbours.
        let is_repeat = ambiguous
            .iter()
            .any(|secret| range.start <= secret.start && secret.end <= range.end);
        if !is_repeat {
            let escape = r#"A very long secret can look like one: to keep it, write {"kty":"oct","k":"THE LINE IN BASE64"}. So can a long list: if you generated its secrets, separate them with empty lines"#;
            return Err(format!(
                "line {} looks like a public key, with which anybody could sign: {REMEDY}. {escape}",
                range.end
            ));
        }
    }
    if ambiguous.is_empty() {
        return Ok(None);
    }
    let places = Vec::from_iter(ambiguous.iter().map(name_lines)).join(", ");
    Ok(Some(format!(
        "the text of {places} resembles an RSA modulus. That is harmless for a random secret. \
         If it comes from a public key, anybody can sign: give that key in PEM or as a JWKS"
    )))
}

fn name_lines(range: &Range<usize>) -> String {
    if range.len() == 1 {
        format!("line {}", range.end)
    } else {
        format!("lines {} to {}", range.start + 1, range.end)
    }
}

/// Whether the text is only a possible modulus, written as a generator of secrets writes random bytes.
fn may_be_random(text: &str) -> bool {
    let bytes = if text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        BigUint::parse_bytes(text.as_bytes(), 16)
            .filter(|number| format!("{number:x}") == text)
            .map(|number| number.to_bytes_be())
    } else {
        BASE64_STANDARD.decode(text).ok()
    };
    let Some(bytes) = bytes else { return false };
    // DER and Java put a zero before a modulus, as its sign.
    !bytes.starts_with(&[0])
        && !has_mark(&bytes)
        && is_modulus(&BigUint::from_bytes_be(&bytes), BITS_IN_LINE)
}

/// The ranges of lines that seem to contain a public key, wrapped or not. They may overlap.
fn find_public_keys(lines: &[&str]) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for end in 1..=lines.len() {
        for start in key_starts(lines, end) {
            let has_key = match &lines[start..end] {
                [line] => has_public_key(line, BITS_IN_LINE),
                wrapped => has_public_key(&wrapped.concat(), BITS_IN_LINES),
            };
            if has_key {
                found.push(start..end);
            }
        }
    }
    found
}

/// The lines at which a key may start that ends before the line with index `end`.
fn key_starts(lines: &[&str], end: usize) -> Vec<usize> {
    let last = end - 1;
    let width = lines[last].len();
    if last > 0 && (1..lines[last - 1].len()).contains(&width) {
        // This may be the shorter end of a wrapped key.
        return (end.saturating_sub(WRAPPED_LINES)..end).collect();
    }
    // Lines of equal width count only all together. Some part of a long list of secrets always resembles a modulus.
    let count = lines[..end]
        .iter()
        .rev()
        .take(WRAPPED_LINES + 1)
        .take_while(|line| line.len() == width)
        .count();
    let is_complete = lines.get(end).is_none_or(|next| next.len() != width);
    if is_complete && (2..=WRAPPED_LINES).contains(&count) {
        return vec![last, end - count];
    }
    vec![last]
}

fn has_public_key(line: &str, least_bits: u64) -> bool {
    let line = line.replace("\\r", "").replace("\\n", "").replace('\\', "");
    let line = percent_encoding::percent_decode_str(&line).decode_utf8_lossy();
    let is_separator =
        |character: char| !character.is_ascii_alphanumeric() && !"+/-_".contains(character);
    // OpenSSL prints numbers with a colon after each byte.
    let joined = line.replace(':', "");
    let mut words = line.split(is_separator).chain(joined.split(is_separator));
    has_mark(line.as_bytes()) || words.any(|word| word == "kty" || is_public_key(word, least_bits))
}

fn is_public_key(word: &str, least_bits: u64) -> bool {
    let digits = word.trim_start_matches("0x").as_bytes();
    if digits.iter().all(u8::is_ascii_hexdigit) {
        let numbers = [10, 16]
            .into_iter()
            .filter_map(|radix| BigUint::parse_bytes(digits, radix));
        return numbers
            .map(|number| number.to_bytes_be())
            .any(|bytes| has_mark(&bytes) || is_bare_key(&bytes, least_bits));
    }
    let word = word.replace('-', "+").replace('_', "/");
    // A name directly before the key shifts its groups of four characters.
    let mut shifted = (0..4).filter_map(|start| decode_base64(word.get(start..)?));
    shifted.any(|bytes| has_mark(&bytes))
        || decode_base64(&word).is_some_and(|bytes| is_bare_key(&bytes, least_bits))
}

fn decode_base64(word: &str) -> Option<Vec<u8>> {
    let spare = usize::from(word.len() % 4 == 1);
    BASE64.decode(&word.as_bytes()[..word.len() - spare]).ok()
}

fn has_mark(bytes: &[u8]) -> bool {
    MARKS
        .iter()
        .any(|mark| bytes.windows(mark.len()).any(|window| window == *mark))
}

fn is_bare_key(bytes: &[u8], least_bits: u64) -> bool {
    let is_point = matches!((bytes, bytes.len()), ([4, ..], 65 | 97 | 133));
    let modulus = RSAPublicKey::from_der(bytes).map_or(bytes, |(_, key)| key.modulus);
    is_point || is_modulus(&BigUint::from_bytes_be(modulus), least_bits)
}

/// A modulus has a usual size and no small factor. Few random numbers of that size share this, and no shorter one.
fn is_modulus(number: &BigUint, least_bits: u64) -> bool {
    let bits = number.bits().next_multiple_of(2);
    let has_usual_size = (least_bits..=16384).contains(&bits) && bits.is_multiple_of(512);
    has_usual_size
        && number.bit(0)
        && (3..1_u32 << 16)
            .step_by(2)
            .all(|factor| (number % factor).bits() > 0)
}

#[cfg(test)]
mod tests {
    use base64::prelude::BASE64_URL_SAFE_NO_PAD;

    use super::*;

    #[test]
    fn accepts_long_random_secrets_and_their_lists() {
        let mut numbers = fastrand::Rng::with_seed(7);
        let mut warnings = 0;
        for length in [128, 192, 256].repeat(20) {
            let mut bytes = vec![0; 3 * length];
            numbers.fill(&mut bytes);
            let mut hex = Vec::new();
            let mut base64 = Vec::new();
            for secret in bytes.chunks(length) {
                hex.push(String::from_iter(
                    secret.iter().map(|byte| format!("{byte:02x}")),
                ));
                base64.push(BASE64_STANDARD.encode(secret));
            }
            for list in [hex, base64] {
                let document = parse(&list.join("\n")).unwrap();
                assert_eq!(document.keys.len(), 3);
                warnings += usize::from(document.warning.is_some());
            }
        }
        assert!(warnings > 0, "no secret resembled a modulus");
    }

    #[test]
    fn accepts_random_secrets() {
        let mut numbers = fastrand::Rng::with_seed(7);
        for length in [24, 32, 48, 64, 96].repeat(40) {
            let mut bytes = vec![0; length];
            numbers.fill(&mut bytes);
            let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
            for secret in [
                hex,
                BASE64_STANDARD.encode(&bytes),
                BASE64_URL_SAFE_NO_PAD.encode(&bytes),
            ] {
                assert!(parse(&secret).is_ok(), "{secret}");
            }
        }
    }
}
