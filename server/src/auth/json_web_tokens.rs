//! JWTs, as `--auth-token` describes them.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation, crypto};
use kvwatch_etcd::{SignedTokens, TokenClaims};
use kvwatch_http::text_file;
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::crypto::ring::sign;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use yasna::models::ObjectIdentifier;

use crate::config::duration;
use crate::error::AnyError;

/// The object identifiers of a key's type and of its curves.
const ELLIPTIC_CURVES: &[u64] = &[1, 2, 840, 10045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];

/// How long a token is valid if the option does not say.
const LIFETIME: Duration = Duration::from_secs(5 * 60);

struct JsonWebTokens {
    header: Header,
    /// `None` if the server only checks tokens.
    private: Option<EncodingKey>,
    public: DecodingKey,
    validation: Validation,
    lifetime: Duration,
    /// The marks of the fixed users' passwords, by name. `None` without a private key.
    marks: Option<BTreeMap<String, String>>,
}

/// The claims of etcd's tokens, and one of our own.
#[derive(Deserialize, Serialize)]
struct Claims {
    username: String,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    exp: Option<f64>,
    /// Stands for the password of a fixed user, which changes without a new revision. Empty for a stored user.
    #[serde(skip_serializing_if = "Option::is_none")]
    password_mark: Option<String>,
}

impl SignedTokens for JsonWebTokens {
    fn issue(&self, claims: &TokenClaims) -> Result<String, Box<dyn Error + Send + Sync>> {
        let private = self.private.as_ref();
        let private = private.ok_or("auth: token signing attempted with verify-only key")?;
        let expiry = (SystemTime::now() + self.lifetime).duration_since(SystemTime::UNIX_EPOCH)?;
        let claims = Claims {
            username: claims.user.clone(),
            revision: claims.revision,
            exp: Some(expiry.as_secs() as f64),
            password_mark: self.mark(&claims.user).map(str::to_owned),
        };
        Ok(jsonwebtoken::encode(&self.header, &claims, private)?)
    }

    fn claims(&self, token: &str) -> Option<(TokenClaims, Option<Duration>)> {
        let decoded = jsonwebtoken::decode::<Claims>(token, &self.public, &self.validation).ok()?;
        let claims = decoded.claims;
        if let (Some(then), Some(now)) = (&claims.password_mark, self.mark(&claims.username))
            && then != now
        {
            return None;
        }
        let lifetime = match claims.exp {
            Some(expiry) => {
                let expiry = Duration::try_from_secs_f64(expiry).ok()?;
                let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
                Some(expiry.saturating_sub(now.ok()?))
            }
            None => None,
        };
        Some((TokenClaims::new(claims.username, claims.revision), lifetime))
    }
}

/// The tokens that `--auth-token` asks for. `None` stands for simple ones. `passwords` are those of the fixed users.
pub(crate) fn signed_tokens(
    option: &str,
    passwords: &BTreeMap<String, String>,
) -> Result<Option<Arc<dyn SignedTokens>>, AnyError> {
    let (kind, settings) = option.split_once(',').unwrap_or((option, ""));
    match kind {
        "simple" => return Ok(None),
        "jwt" => {}
        _ => {
            let refused = format!(
                "--auth-token is {kind:?}: it must be simple, or jwt,sign-method=RS256,priv-key=FILE"
            );
            return Err(refused.into());
        }
    }
    let mut by_name = BTreeMap::new();
    for setting in settings.split(',').filter(|setting| !setting.is_empty()) {
        let (name, value) = setting
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| format!("--auth-token has {setting:?}, which is not NAME=VALUE"))?;
        if by_name.insert(name, value).is_some() {
            return Err(format!("--auth-token has {name} twice").into());
        }
    }
    let tokens = JsonWebTokens::new(&by_name, passwords)?;
    tokens.check()?;
    Ok(Some(Arc::new(tokens)))
}

impl JsonWebTokens {
    fn new(
        settings: &BTreeMap<&str, &str>,
        passwords: &BTreeMap<String, String>,
    ) -> Result<Self, AnyError> {
        let known = ["sign-method", "pub-key", "priv-key", "ttl"];
        if let Some(unknown) = settings.keys().find(|name| !known.contains(name)) {
            tracing::warn!(setting = unknown, "--auth-token has an unknown setting");
        }
        let get = |name| settings.get(name).filter(|value| !value.is_empty());
        let method = get("sign-method")
            .ok_or("--auth-token needs a sign-method, such as RS256, which the key must fit")?;
        let algorithm: Algorithm = method.parse().map_err(|_| {
            format!(
                "--auth-token has the sign-method {method}: it must be HS, RS or PS with 256, 384 or 512, or \
                 ES256 or ES384"
            )
        })?;
        let lifetime = match get("ttl") {
            Some(text) => duration::parse(text, 1.0).ok_or_else(|| {
                format!("--auth-token has the ttl {text}: write it as 5m or 1h30m")
            })?,
            None => LIFETIME,
        };
        let read = |name| {
            let Some(file) = get(name) else {
                return Ok(None);
            };
            let text = std::fs::read(file);
            let text = text.map_err(|error| format!("cannot read the {name} {file}: {error}"))?;
            Ok::<_, AnyError>(Some((*file, text)))
        };
        let private = read("priv-key")?;
        let marks = private
            .as_ref()
            .map(|(_, key)| marks(key, passwords))
            .transpose()?;
        let (private, public) = keys(algorithm, private, read("pub-key")?)?;
        let mut validation = Validation::new(algorithm);
        validation.leeway = 0;
        validation.validate_nbf = true;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        Ok(Self {
            header: Header::new(algorithm),
            private,
            public,
            validation,
            lifetime,
            marks,
        })
    }

    fn mark(&self, user: &str) -> Option<&str> {
        Some(self.marks.as_ref()?.get(user).map_or("", String::as_str))
    }

    /// Notices keys that do not belong together.
    fn check(&self) -> Result<(), AnyError> {
        if self.private.is_none() {
            return Ok(());
        }
        let token = self.issue(&TokenClaims::new("root", 1));
        let token = token.map_err(|error| format!("cannot sign with the priv-key: {error}"))?;
        let checked = jsonwebtoken::decode::<Claims>(&token, &self.public, &self.validation);
        checked.map(drop).map_err(|_| {
            "the pub-key of --auth-token is not that of the priv-key: leave it out, or name the right one".into()
        })
    }
}

/// Keyed hashes of these passwords, so that a token does not help to guess one.
fn marks(
    key: &[u8],
    passwords: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, AnyError> {
    let key = EncodingKey::from_secret(key.trim_ascii());
    let mark = |(name, password): (&String, &String)| {
        // No token has a colon, so a mark is never the signature of one.
        let entry = format!("{name}:{password}");
        Ok((
            name.clone(),
            crypto::sign(entry.as_bytes(), &key, Algorithm::HS256)?,
        ))
    };
    passwords.iter().map(mark).collect()
}

type File<'a> = (&'a str, Vec<u8>);

/// The private key, if there is one, and the public key.
fn keys(
    algorithm: Algorithm,
    private: Option<File<'_>>,
    public: Option<File<'_>>,
) -> Result<(Option<EncodingKey>, DecodingKey), AnyError> {
    let is_secret = matches!(
        algorithm,
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
    );
    if is_secret {
        let (_, secret) = private
            .filter(|(_, secret)| !secret.is_empty())
            .ok_or("--auth-token needs the file of the secret as its priv-key")?;
        let private = EncodingKey::from_secret(&secret);
        return Ok((Some(private), DecodingKey::from_secret(&secret)));
    }
    // Unlike a secret, which may have any bytes, a key is text.
    let decode = |(file, pem): (_, Vec<u8>)| (file, text_file::decode_lossy(&pem).into_bytes());
    let (private, public) = (private.map(decode), public.map(decode));
    let is_rsa = !matches!(
        algorithm,
        Algorithm::ES256 | Algorithm::ES384 | Algorithm::EdDSA
    );
    let unusable = |file: &str, error: &dyn Display| {
        format!("cannot use {file} with the sign-method {algorithm:?}: {error}")
    };
    let public = public.map(|(file, pem)| {
        let key = match algorithm {
            Algorithm::EdDSA => DecodingKey::from_ed_pem(&pem),
            _ if is_rsa => DecodingKey::from_rsa_pem(&pem),
            _ => DecodingKey::from_ec_pem(&pem),
        };
        key.map_err(|error| unusable(file, &error))
    });
    let public = public.transpose()?;
    let Some((file, pem)) = private else {
        let missing = "--auth-token needs a priv-key to issue tokens, or a pub-key to check them";
        return Ok((None, public.ok_or(missing)?));
    };
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| unusable(file, &error))?;
    let of_key = public_of(&key).ok_or_else(|| unusable(file, &"it is no private key for it"))?;
    let (private, of_key) = if is_rsa {
        let private = EncodingKey::from_rsa_pem(&pem).map_err(|error| unusable(file, &error))?;
        (private, DecodingKey::from_rsa_der(&of_key))
    } else if algorithm == Algorithm::EdDSA {
        let private = EncodingKey::from_ed_der(key.secret_der());
        (private, DecodingKey::from_ed_der(&of_key))
    } else {
        let private = EncodingKey::from_ec_der(&wrapped(&key, algorithm));
        (private, DecodingKey::from_ec_der(&of_key))
    };
    Ok((Some(private), public.unwrap_or(of_key)))
}

/// The public key that belongs to a private one.
fn public_of(key: &PrivateKeyDer<'static>) -> Option<Vec<u8>> {
    let key = sign::any_supported_type(key).ok()?;
    let info = key.public_key()?;
    let bits = yasna::parse_der(&info, |info| {
        info.read_sequence(|fields| {
            let _algorithm = fields.next().read_der()?;
            fields.next().read_bitvec_bytes()
        })
    });
    Some(bits.ok()?.0)
}

/// A key for elliptic curves in the only form that is signed with, PKCS #8. `openssl ecparam` writes another.
fn wrapped(key: &PrivateKeyDer<'static>, algorithm: Algorithm) -> Vec<u8> {
    let PrivateKeyDer::Sec1(key) = key else {
        return key.secret_der().to_vec();
    };
    let curve = if algorithm == Algorithm::ES384 {
        P384
    } else {
        P256
    };
    yasna::construct_der(|info| {
        info.write_sequence(|fields| {
            // The version.
            fields.next().write_u8(0);
            fields.next().write_sequence(|kind| {
                for name in [ELLIPTIC_CURVES, curve] {
                    kind.next().write_oid(&ObjectIdentifier::from_slice(name));
                }
            });
            fields.next().write_bytes(key.secret_sec1_der());
        });
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_setting_and_a_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let empty = folder.path().join("empty");
        std::fs::write(&empty, "").unwrap();
        let empty = format!("jwt,sign-method=HS256,priv-key={}", empty.display());
        for (option, said) in [
            ("", "must be simple, or jwt"),
            ("paseto", "must be simple, or jwt"),
            ("jwt", "needs a sign-method"),
            ("jwt,sign-method", "which is not NAME=VALUE"),
            ("jwt,sign-method=a=b", "which is not NAME=VALUE"),
            ("jwt,ttl=1m,ttl=2m", "has ttl twice"),
            ("jwt,sign-method=ES512", "ES256 or ES384"),
            ("jwt,sign-method=RS256", "needs a priv-key"),
            ("jwt,sign-method=HS256", "the file of the secret"),
            (&empty, "the file of the secret"),
            ("jwt,sign-method=RS256,ttl=soon", "write it as 5m"),
            (
                "jwt,sign-method=RS256,pub-key=missing",
                "cannot read the pub-key missing",
            ),
        ] {
            let refused = signed_tokens(option, &BTreeMap::new())
                .err()
                .unwrap()
                .to_string();
            assert!(refused.contains(said), "{option}: {refused}");
        }
        assert!(signed_tokens("simple", &BTreeMap::new()).unwrap().is_none());
    }

    #[test]
    fn expired_tokens_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, "secret").unwrap();
        let option = format!("jwt,sign-method=HS256,priv-key={}", secret.display());
        let tokens = signed_tokens(&option, &BTreeMap::new()).unwrap().unwrap();
        let claims = TokenClaims::new("anna", 7);
        let (read, lifetime) = tokens.claims(&tokens.issue(&claims).unwrap()).unwrap();
        assert_eq!(read, claims);
        assert!(lifetime.unwrap() <= LIFETIME);
        let issue = |expiry| {
            let claims = Claims {
                username: "anna".to_owned(),
                revision: 7,
                exp: expiry,
                password_mark: None,
            };
            let secret = EncodingKey::from_secret(b"secret");
            jsonwebtoken::encode(&Header::default(), &claims, &secret).unwrap()
        };
        assert!(tokens.claims(&issue(Some(1e9))).is_none());
        assert_eq!(tokens.claims(&issue(None)), Some((claims, None)));
    }
}
