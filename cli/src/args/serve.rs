//! The flags of `serve`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::Args;
use serde_json::Value;

use super::jwt::Jwt;
use super::keys::Keys;
use super::rules::Rules;
use super::{count, help, rules_file, size};
use crate::error::Error;

/// The claims of a request without a token. Those of a token are an object.
pub(crate) const VISITOR: Value = Value::Null;

#[derive(Debug, Args)]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// The address
    ///
    /// One that other machines reach needs --token-file, --jwt-key-file, --jwt-key-url or --public.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    #[arg(help_heading = help::SERVER)]
    pub(crate) listen: String,
    /// Admit only clients that send the token in this file
    #[arg(long, value_name = "FILE", help_heading = help::SERVER)]
    pub(crate) token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) jwt: Jwt,
    #[command(flatten)]
    rules: Rules,
    /// Print what each rule gives a user with these claims, and exit
    ///
    /// Write the claims as in '{"sub":"7"}', or `visitor` for a request without a token. This opens no port.
    #[arg(long, value_name = "JSON", value_parser = claims, requires = "granting")]
    #[arg(help_heading = help::RULES)]
    pub(crate) explain: Option<Value>,
    /// The most streams of all clients together
    ///
    /// Default: 10000. Visitors get half of them, or half of the limit on open files if that is lower.
    #[arg(long, value_name = "COUNT", value_parser = count::parse::<NonZeroUsize>)]
    #[arg(help_heading = help::SERVER, hide_short_help = true)]
    pub(crate) max_streams: Option<NonZeroUsize>,
    /// The most streams of one user
    ///
    /// Default: 1000 for each `sub`, and no limit for tokens without one.
    #[arg(long, value_name = "COUNT", value_parser = count::parse::<NonZeroUsize>)]
    #[arg(help_heading = help::USERS, hide_short_help = true)]
    pub(crate) max_user_streams: Option<NonZeroUsize>,
    /// The most memory for one user's streams and selectors
    ///
    /// Default: 64MiB for each `sub`, and no limit for tokens without one.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    #[arg(help_heading = help::USERS, hide_short_help = true)]
    pub(crate) max_user_memory: Option<usize>,
    /// Compress states and the JavaScript module
    ///
    /// Changes are neither compressed nor delayed.
    #[arg(long, help_heading = help::SERVER)]
    pub(crate) gzip: bool,
    /// Also answer under this host name. May be repeated
    #[arg(long = "allow-host", value_name = "NAME", help_heading = help::SERVER)]
    pub(crate) hosts: Vec<String>,
    /// Let pages of this origin watch, such as http://localhost:3000
    ///
    /// May be repeated.
    #[arg(long = "allow-origin", value_name = "URL", help_heading = help::SERVER)]
    pub(crate) origins: Vec<String>,
}

impl Serve {
    /// Completes `keys` with the rules, and with the lines of their files.
    pub(crate) fn read_rules(&mut self) -> Result<(), Error> {
        self.keys.rules = self.rules.clone();
        self.keys.rules.grants.append(&mut self.keys.rules.public);
        rules_file::load(&mut self.keys)?;
        self.keys.has_users =
            self.jwt.has_keys() || self.explain.is_some() || self.keys.rules.admit_visitors();
        Ok(())
    }
}

fn claims(text: &str) -> Result<Value, String> {
    if text.trim().eq_ignore_ascii_case("visitor") {
        return Ok(VISITOR);
    }
    let example = r#"write the token's payload as JSON in single quotes, such as '{"sub":"7"}', or `visitor`"#;
    let claims = serde_json::from_str(text).map_err(|error| format!("{error}: {example}"))?;
    Ok(Value::Object(claims))
}
