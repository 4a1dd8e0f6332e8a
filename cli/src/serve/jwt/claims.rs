//! The checks of a signed token's issuer, audience and times.

use std::slice;
use std::time::{Duration, SystemTime};

use kvwatch::LogPause;
use parking_lot::Mutex;
use serde_json::Value;

use crate::args::Jwt;
use crate::terminal::say;

/// In seconds, this is after the year 5000. In milliseconds, it is in 1973.
const LATEST_EXPIRY: f64 = 1e11;

/// The seconds by which the issuer's clock may be ahead.
const LEEWAY: f64 = 60.0;

pub(super) struct Expected {
    issuer: Accepted,
    audience: Accepted,
}

impl Expected {
    pub(super) fn new(args: &Jwt) -> Self {
        Self {
            issuer: Accepted::new("--jwt-issuer", args.issuer.as_slice()),
            audience: Accepted::new("--jwt-audience", &args.audiences),
        }
    }

    /// Returns the time for which the token stays valid.
    pub(super) fn check(&self, claims: &Value) -> Result<Duration, &'static str> {
        if !self.issuer.values.is_empty() && !self.issuer.has(&claims["iss"]) {
            self.issuer.log_mismatch("`iss`", &claims["iss"]);
            return Err("has another `iss` than --jwt-issuer: the server's log shows both");
        }
        self.check_audience(claims)?;
        lifetime(claims)
    }

    fn check_audience(&self, claims: &Value) -> Result<(), &'static str> {
        let is_optional = self.audience.values.is_empty();
        let (name, claim) = match &claims["aud"] {
            Value::Null if is_optional => return Ok(()),
            // Clerk names only the origin of the page.
            Value::Null => ("no `aud`, and `azp`", &claims["azp"]),
            audience => ("`aud`", audience),
        };
        let audiences = claim
            .as_array()
            .map_or(slice::from_ref(claim), Vec::as_slice);
        let is_ours = |audience: &Value| {
            self.audience.has(audience) || (is_optional && audience == "kvwatch")
        };
        if audiences.iter().all(Value::is_string) && audiences.iter().any(is_ours) {
            return Ok(());
        }
        self.audience.log_mismatch(name, claim);
        if is_optional {
            return Err(
                "is for others: set `aud` to kvwatch, omit it, or name it with --jwt-audience",
            );
        }
        Err("has another `aud` than --jwt-audience: the server's log shows both")
    }
}

/// The values of one flag.
struct Accepted {
    flag: &'static str,
    values: Vec<String>,
    log: Mutex<LogPause>,
}

impl Accepted {
    fn new(flag: &'static str, values: &[String]) -> Self {
        Self {
            flag,
            values: values.to_vec(),
            log: Mutex::default(),
        }
    }

    fn has(&self, claim: &Value) -> bool {
        self.values.iter().any(|value| claim == value)
    }

    fn log_mismatch(&self, name: &str, claim: &Value) {
        if !self.log.lock().is_over() {
            return;
        }
        let claim = claim.to_string();
        say(format_args!(
            "refused a token with {name} {claim:.500}: {} has {:?}",
            self.flag, self.values
        ));
    }
}

fn lifetime(claims: &Value) -> Result<Duration, &'static str> {
    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs_f64();
    let start = claims.get("nbf").map_or(Some(0.0), Value::as_f64);
    let start = start.ok_or("has a malformed `nbf`: set it to a number of seconds since 1970")?;
    if start > now + LEEWAY {
        return Err("is not valid yet: check `nbf` and the clocks");
    }
    let expiry = claims["exp"].as_f64().filter(|time| *time < LATEST_EXPIRY);
    let expiry = expiry.ok_or("needs an expiry: set `exp` to a number of seconds since 1970")?;
    Duration::try_from_secs_f64(expiry - now).map_err(|_| "has expired: get a new one")
}
