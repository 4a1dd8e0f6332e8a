//! The tokens that an application signs for its users.

mod key_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;

use self::key_file::Key;
use crate::error::Error;
use crate::terminal::say;

/// The time between two reads of the key file.
const REREAD: Duration = Duration::from_millis(250);

/// In seconds, this is after the year 5000. In milliseconds, it is in 1973.
const LATEST_EXPIRY: f64 = 1e11;

/// A status, and a message for the client. It names nothing but the client's own token and the columns of `--key`.
pub(super) type Denial = (StatusCode, String);

/// The content of a valid token.
pub(super) struct Verified {
    pub(super) claim: Value,
    pub(super) lifetime: Duration,
    /// Closes when the token's key leaves the file.
    pub(super) key: watch::Receiver<()>,
}

#[derive(Deserialize)]
struct Claims {
    #[serde(default)]
    exp: Value,
    #[serde(default)]
    kvwatch: Value,
    // jsonwebtoken checks these, but takes a malformed one for a missing one.
    #[serde(default, rename = "nbf")]
    _not_before: f64,
    #[serde(default)]
    aud: Value,
}

impl Claims {
    fn has_valid_audience(&self) -> bool {
        match &self.aud {
            Value::Array(all) => all.iter().all(Value::is_string),
            one => one.is_null() || one.is_string(),
        }
    }
}

/// Whether the token's header names extensions that a verifier must understand.
fn has_extensions(token: &str) -> bool {
    let header = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').next().unwrap_or_default());
    let header = serde_json::from_slice::<Value>(&header.unwrap_or_default());
    header.is_ok_and(|it| it.get("crit").is_some())
}

/// Verifies tokens with the keys that a file has now.
pub(super) struct Verifier {
    /// `None` for a pipe, which can be read only once.
    path: Option<PathBuf>,
    current: Mutex<Current>,
}

struct Current {
    text: Result<String, String>,
    /// Empty while the file is unusable.
    keys: Vec<Arc<(Key, watch::Sender<()>)>>,
}

impl Verifier {
    /// Reads the file now, and again until the runtime ends.
    pub(super) fn start(path: &Path) -> Result<Arc<Self>, Error> {
        let failed = |reason| format!("--jwt-key-file {}: {reason}", path.display());
        let text = key_file::read(path).map_err(failed)?;
        let keys = key_file::parse(&text).map_err(failed)?.into_iter();
        let keys = keys.map(|key| Arc::new((key, watch::Sender::new(()))));
        let verifier = Arc::new(Self {
            path: path.is_file().then(|| path.to_owned()),
            current: Mutex::new(Current {
                keys: keys.collect(),
                text: Ok(text),
            }),
        });
        let polled = Arc::clone(&verifier);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(REREAD).await;
                polled.reread();
            }
        });
        Ok(verifier)
    }

    /// An unusable file counts as one without keys, because emptying or deleting it must revoke them.
    fn reread(&self) {
        let Some(path) = &self.path else { return };
        // The read is under the lock, so that an older content never replaces a newer one.
        let mut current = self.current.lock();
        let text = key_file::read(path);
        if text == current.text {
            return;
        }
        let parsed = text.clone().and_then(|it| key_file::parse(&it));
        let news = match &parsed {
            Ok(keys) => format!("read again, keys: {}", keys.len()),
            Err(reason) => format!("no token is accepted for now: {reason}"),
        };
        let keys = parsed.unwrap_or_default().into_iter().map(|key| {
            let kept = current.keys.iter().find(|it| it.0.text == key.text);
            (kept.cloned()).unwrap_or_else(|| Arc::new((key, watch::Sender::new(()))))
        });
        let keys = keys.collect();
        let old = std::mem::replace(&mut *current, Current { text, keys });
        drop(current);
        drop(old);
        say(format_args!("--jwt-key-file {}: {news}", path.display()));
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.current.lock().keys.is_empty()
    }

    pub(super) fn verify(&self, token: &str) -> Result<Verified, Denial> {
        // The application may sign with a key that it has added just now.
        self.try_keys(token).or_else(|_| {
            self.reread();
            self.try_keys(token)
        })
    }

    fn try_keys(&self, token: &str) -> Result<Verified, Denial> {
        let keys = self.current.lock().keys.clone();
        if keys.is_empty() {
            let reason = "the server has no usable key for tokens: retry later";
            return Err((StatusCode::SERVICE_UNAVAILABLE, reason.to_owned()));
        }
        let unauthorized = |reason: &str| (StatusCode::UNAUTHORIZED, format!("the token {reason}"));
        for (key, presence) in keys.iter().map(|it| &**it) {
            let reason = match jsonwebtoken::decode::<Claims>(token, &key.key, &key.validation) {
                Ok(_) if has_extensions(token) => "needs extensions: leave out the header `crit`",
                Ok(token) if !token.claims.has_valid_audience() => {
                    "has a malformed `aud`: set it to kvwatch, or omit it"
                }
                Ok(token) => {
                    return Ok(Verified {
                        lifetime: lifetime(&token.claims.exp).map_err(unauthorized)?,
                        claim: token.claims.kvwatch,
                        key: presence.subscribe(),
                    });
                }
                Err(error) => match error.kind() {
                    ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => continue,
                    ErrorKind::ImmatureSignature => "is not valid yet: check `nbf` and the clocks",
                    ErrorKind::InvalidAudience => "is for others: set `aud` to kvwatch, or omit it",
                    _ => {
                        "is not a signed JWT: send `Authorization: Bearer HEADER.CLAIMS.SIGNATURE`"
                    }
                },
            };
            return Err(unauthorized(reason));
        }
        let reason = "fits no key of the server: sign it with a key of --jwt-key-file, without its line break, \
                      and with HS256, RS256, ES256, ES384 or EdDSA";
        Err(unauthorized(reason))
    }
}

fn lifetime(expiry: &Value) -> Result<Duration, &'static str> {
    let expiry = expiry.as_f64().filter(|it| *it < LATEST_EXPIRY);
    let expiry = expiry.ok_or("needs an expiry: set `exp` to a number of seconds since 1970")?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Duration::try_from_secs_f64(expiry - now.as_secs_f64())
        .map_err(|_| "has expired: get a new one")
}
