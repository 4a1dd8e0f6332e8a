//! Keys in JSON: a JWKS, one JWK, or Firebase's certificates by their ids.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use serde_json::Value;

use super::key::{Candidate, DAMAGED, Key, OTHER_KIND};
use super::key_set::Document;
use super::pem;
use super::secrets::SECRET_BYTES;
use super::signed::algorithm_named;

const NO_JWKS: &str = r#"it is no JWKS, which looks like {"keys":[...]}"#;

/// Who can read a document, and could sign with a secret in it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Readers {
    Operator,
    Everybody,
}

/// Fails if the text is not a list of keys. An empty list is a document.
pub(super) fn parse(text: &str, readers: Readers) -> Result<Document, String> {
    let json = serde_json::from_str::<Value>(text);
    let json = json.map_err(|error| format!("{NO_JWKS}: {error}"))?;
    if let Some(keys) = json["keys"].as_array() {
        if keys.is_empty() {
            let remedy = "if the provider signs with a secret, name only that, with --jwt-key-file";
            return Ok(Document::unusable(format!("the list is empty: {remedy}")));
        }
        return Ok(keys.iter().map(|jwk| from_jwk(jwk, readers)).collect());
    }
    if json["kty"].is_string() {
        return Ok(Document::from_iter([from_jwk(&json, readers)]));
    }
    if let Some(url) = json["jwks_uri"].as_str() {
        return Err(format!(
            "it only describes the provider: use --jwt-key-url {url:.500}"
        ));
    }
    from_certificates(&json).ok_or_else(|| NO_JWKS.to_owned())
}

fn from_certificates(json: &Value) -> Option<Document> {
    let certificates = json.as_object().filter(|object| !object.is_empty())?;
    let keys = certificates.iter().map(|(id, certificate)| {
        let mut candidate = pem::certified_key(certificate.as_str()?)?;
        if let Ok(key) = &mut candidate {
            key.id = Some(id.clone());
        }
        Some(candidate)
    });
    keys.collect()
}

fn from_jwk(jwk: &Value, readers: Readers) -> Candidate {
    let is_for_signatures = jwk["use"].is_null() || jwk["use"] == "sig";
    let may_verify = jwk["key_ops"]
        .as_array()
        .is_none_or(|uses| uses.contains(&"verify".into()));
    if !is_for_signatures || !may_verify {
        return Err("a key is not for signatures".to_owned());
    }
    if jwk["d"].is_string() || (jwk["kty"] == "oct" && readers == Readers::Everybody) {
        return Err("a key is private or a secret: list only public keys".to_owned());
    }
    let mut key = match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
        (Some("oct"), _) => match decode(&jwk["k"])? {
            secret if secret.len() >= SECRET_BYTES => Key::secret(secret),
            _ => return Err(format!("a secret has fewer than {SECRET_BYTES} bytes")),
        },
        (Some("RSA"), _) => Key::rsa(&decode(&jwk["n"])?, &decode(&jwk["e"])?)?,
        (Some("EC"), Some("P-256")) => Key::point(Algorithm::ES256, &point(jwk, 32)?)?,
        (Some("EC"), Some("P-384")) => Key::point(Algorithm::ES384, &point(jwk, 48)?)?,
        (Some("OKP"), Some("Ed25519")) => Key::point(Algorithm::EdDSA, &decode(&jwk["x"])?)?,
        _ => return Err(OTHER_KIND.to_owned()),
    };
    key.id = jwk["kid"].as_str().map(str::to_owned);
    if jwk["alg"].is_null() {
        return Ok(key);
    }
    let algorithm = jwk["alg"].as_str().and_then(algorithm_named);
    let key = algorithm.and_then(|algorithm| key.with_algorithm(algorithm));
    key.ok_or_else(|| "a key's `alg` is no signature algorithm for its kind".to_owned())
}

/// Returns an uncompressed point. Some issuers drop or add the leading zeros of a coordinate.
fn point(jwk: &Value, width: usize) -> Result<Vec<u8>, &'static str> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let number = Vec::from_iter(
            decode(&jwk[name])?
                .into_iter()
                .skip_while(|byte| *byte == 0),
        );
        let padding = width.checked_sub(number.len()).ok_or(DAMAGED)?;
        point.resize(point.len() + padding, 0);
        point.extend(number);
    }
    Ok(point)
}

/// Some issuers use the standard alphabet, or padding.
fn decode(field: &Value) -> Result<Vec<u8>, &'static str> {
    let text = field.as_str().ok_or(DAMAGED)?.trim_end_matches('=');
    BASE64_URL_SAFE_NO_PAD
        .decode(text.replace('+', "-").replace('/', "_"))
        .map_err(|_| DAMAGED)
}
