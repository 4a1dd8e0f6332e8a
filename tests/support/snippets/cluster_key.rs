use jsonwebtoken::{DecodingKey, EncodingKey, Header, Validation, get_current_timestamp};
use kvwatch_etcd::{SignedTokens, TokenClaims};
use serde_json::{Value, json};
use std::{error::Error, time::Duration};

/// Random bytes that all nodes share. Whoever has them can log in as any user.
struct ClusterKey([u8; 32]);

impl SignedTokens for ClusterKey {
    fn issue(&self, claims: &TokenClaims) -> Result<String, Box<dyn Error + Send + Sync>> {
        let expiry = get_current_timestamp() + 24 * 3600;
        let claims = json!({ "sub": claims.user, "revision": claims.revision, "exp": expiry });
        Ok(jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(&self.0))?)
    }

    fn claims(&self, token: &str) -> Option<(TokenClaims, Option<Duration>)> {
        let key = DecodingKey::from_secret(&self.0);
        let claims: Value = jsonwebtoken::decode(token, &key, &Validation::default()).ok()?.claims;
        let seconds_left = claims["exp"].as_u64()?.checked_sub(get_current_timestamp())?;
        let claims = TokenClaims::new(claims["sub"].as_str()?, claims["revision"].as_u64()?);
        Some((claims, Some(Duration::from_secs(seconds_left))))
    }
}
