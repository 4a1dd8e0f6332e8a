//! The options of users who log in.

use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;

use super::duration;

/// The options of users who log in.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct LoginOptions {
    /// The tokens of users who log in. `simple` ones are random, and a new start of the server ends them. Those of
    /// `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m` are signed: other servers with the key accept
    /// them. With the public key alone, the server accepts tokens and issues none
    #[arg(
        long,
        value_name = "TYPE",
        default_value = "simple",
        conflicts_with = "upstream"
    )]
    pub auth_token: String,
    /// How long a simple token is valid after its last use
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = token_ttl, conflicts_with = "upstream")]
    pub auth_token_ttl: Duration,
    /// The cost of the bcrypt hashes of new passwords, from 4 to 31. Each step doubles the time of a login
    #[arg(long, value_name = "COST", default_value_t = 10, value_parser = value_parser!(u32).range(4..=31), conflicts_with = "upstream")]
    pub bcrypt_cost: u32,
    /// Refuses the client certificates in this revocation list, PEM or DER. It is read again when it changes. The file
    /// has a list for each CA that has signed certificates of clients
    #[arg(long, value_name = "FILE", requires = "client_ca")]
    pub client_crl_file: Option<PathBuf>,
}

impl Default for LoginOptions {
    fn default() -> Self {
        Self {
            auth_token: "simple".to_owned(),
            auth_token_ttl: Duration::from_secs(300),
            bcrypt_cost: 10,
            client_crl_file: None,
        }
    }
}

fn token_ttl(text: &str) -> Result<Duration, &'static str> {
    match duration::seconds(text)? {
        Duration::ZERO => Err("must be longer than 0 seconds"),
        ttl => Ok(ttl),
    }
}
