//! Tokens as an application signs them.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};

pub(crate) use jsonwebtoken::get_current_timestamp as now;

/// Signs with HS256.
pub(crate) fn sign(claims: &Value, secret: &str) -> String {
    let key = EncodingKey::from_secret(secret.as_bytes());
    encode(&Header::new(Algorithm::HS256), claims, &key).unwrap()
}

/// Signs with ES256. Returns the token, and the public key in PEM.
pub(crate) fn sign_with_new_key(claims: &Value) -> (String, String) {
    let (token, pair) = sign_with_new_pair(claims);
    (token, pair.public_key_pem())
}

/// Signs with ES256. Returns the token, and the public key as a JWK.
pub(crate) fn sign_with_new_jwk(claims: &Value) -> (String, Value) {
    let (token, pair) = sign_with_new_pair(claims);
    // An uncompressed point has a tag, and then both coordinates.
    let point = pair.public_key_raw();
    let x = BASE64_URL_SAFE_NO_PAD.encode(&point[1..33]);
    let y = BASE64_URL_SAFE_NO_PAD.encode(&point[33..]);
    (token, json!({"kty": "EC", "crv": "P-256", "x": x, "y": y}))
}

fn sign_with_new_pair(claims: &Value) -> (String, rcgen::KeyPair) {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let key = EncodingKey::from_ec_der(&pair.serialize_der());
    let token = encode(&Header::new(Algorithm::ES256), claims, &key).unwrap();
    (token, pair)
}
