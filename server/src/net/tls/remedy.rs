//! Advice for a certificate or a key whose file holds something else.

use std::fs;
use std::path::{Path, PathBuf};

use kvwatch_http::text_file;

use crate::config::ServerOptions;
use crate::error::AnyError;

/// The beginning of every certificate in PEM, and of every private key.
const CERTIFICATE: &str = "BEGIN CERTIFICATE";
const KEY: &str = "PRIVATE KEY";

/// The same error with what the file of a certificate or a key has instead.
pub(crate) fn of_certificates(options: &ServerOptions, error: AnyError) -> AnyError {
    let files = [
        (&options.cert, CERTIFICATE),
        (&options.key, KEY),
        (&options.client_ca, CERTIFICATE),
    ];
    let mistaken = |(file, needed): (&Option<PathBuf>, &str)| instead(file.as_deref()?, needed);
    match files.into_iter().find_map(mistaken) {
        Some(found) => format!("{error}: {found}").into(),
        None => error,
    }
}

/// What a file has if it lacks what is needed.
fn instead(file: &Path, needed: &str) -> Option<&'static str> {
    let content = fs::read(file).ok()?;
    let text = text_file::decode_lossy(&content);
    if text.contains(needed) {
        return None;
    }
    Some(if content.is_empty() {
        "the file is empty"
    } else if text.contains(KEY) {
        "it has a private key. Are --cert and --key swapped?"
    } else if text.contains(CERTIFICATE) {
        "it has a certificate. Are --cert and --key swapped?"
    } else {
        "it is not PEM. `openssl` converts other formats"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swapped_certificate_and_key_are_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|name| folder.path().join(name));
        fs::write(&cert, "-----BEGIN CERTIFICATE-----").unwrap();
        fs::write(&key, "-----BEGIN EC PRIVATE KEY-----").unwrap();
        let mut options = ServerOptions::new("DIR");
        let advised =
            |options: &ServerOptions| of_certificates(options, "refused".into()).to_string();
        (options.cert, options.key) = (Some(cert.clone()), Some(key.clone()));
        assert_eq!(advised(&options), "refused");
        (options.cert, options.key) = (Some(key), Some(cert));
        assert!(advised(&options).ends_with("Are --cert and --key swapped?"));
    }
}
