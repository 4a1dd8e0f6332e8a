//! The one token that permits every served key.

use std::path::Path;
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvwatch_http::text_file;
use subtle::ConstantTimeEq as _;

use crate::error::Error;

const MAX_BYTES: usize = 4096;

pub(super) const HOW_TO_MAKE: &str = "create one with `openssl rand -hex 32 > token`";

#[derive(Clone)]
pub(super) struct Token(Arc<[u8]>);

impl Token {
    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        let failed = |reason| format!("--token-file {}: {reason}: {HOW_TO_MAKE}", path.display());
        let text =
            text_file::read(path, 4 * MAX_BYTES).map_err(|error| failed(error.to_string()))?;
        let token = text.trim().as_bytes();
        if !(1..=MAX_BYTES).contains(&token.len()) || !token.iter().all(u8::is_ascii_graphic) {
            let reason = format!("a token is one word of 1 to {MAX_BYTES} ASCII characters");
            return Err(failed(reason).into());
        }
        Ok(Self(token.into()))
    }

    /// Whether the request has the token: as a bearer token, or as the password that a browser has asked for.
    pub(super) fn admits(&self, headers: &HeaderMap) -> bool {
        !is_borrowed_login(headers) && sent(headers).is_some_and(|sent| sent.ct_eq(&self.0).into())
    }
}

/// Whether a script of another origin sends a password. A browser adds the live page's login to such requests.
fn is_borrowed_login(headers: &HeaderMap) -> bool {
    let text =
        |name| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).to_ascii_lowercase());
    // No script can read a response of another origin unless its request has this header.
    let Some(origin) = text("origin") else {
        return false;
    };
    if has_bearer(headers) {
        return false;
    }
    // Only this header knows the scheme and survives a proxy, but browsers leave it out on plain HTTP.
    if let Some(site) = text("sec-fetch-site") {
        return site != "same-origin";
    }
    text("host").is_none_or(|host| !origin.ends_with(&format!("://{host}")))
}

/// Whether the request has a bearer token. Unlike a password, a browser never adds one by itself.
pub(super) fn has_bearer(headers: &HeaderMap) -> bool {
    let login = headers.get(header::AUTHORIZATION);
    let scheme = login.and_then(|login| login.as_bytes().first_chunk::<7>());
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "))
}

pub(super) fn sent(headers: &HeaderMap) -> Option<Vec<u8>> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, credentials) = value.split_once(' ')?;
    match &*scheme.to_ascii_lowercase() {
        "bearer" => Some(credentials.trim().into()),
        "basic" => {
            let login = BASE64_STANDARD.decode(credentials.trim()).ok()?;
            let password = login.splitn(2, |byte| *byte == b':').nth(1);
            password.map(Vec::from)
        }
        _ => None,
    }
}
