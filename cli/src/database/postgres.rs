//! The tables of a PostgreSQL database, and its errors in the terms of this command.

use kvwatch_postgres::{Consumer, Error as PostgresError, Watched};

use crate::args::FROM_VARIABLE;
use crate::error::Error;

pub(crate) const SLOT_IS_FOR_POSTGRES: &str =
    "--slot is for PostgreSQL: elsewhere, `tail` and `run` resume with --position";

/// Replaces `env:NAME` by the value of that variable.
fn expand(connection: &str) -> Result<String, Error> {
    let Some(name) = connection.strip_prefix(FROM_VARIABLE) else {
        return Ok(connection.to_owned());
    };
    // After `env:$NAME`, this is the connection string itself.
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err(
            "env: takes the name of a variable, without `$`: write env:DATABASE_URL".into(),
        );
    }
    // An empty string would mean the default server.
    let value = std::env::var(name)
        .ok()
        .filter(|value| !value.trim().is_empty());
    let value = value.ok_or_else(|| {
        format!("variable {name} is not set: export a connection string of PostgreSQL in it")
    })?;
    if value.trim_start().starts_with(['"', '\'']) {
        return Err(format!(
            "the value of {name} starts with a quote: remove the quotes, which `docker run --env-file` keeps"
        )
        .into());
    }
    Ok(value)
}

/// Opens a database with tables that are named as in SQL.
pub(crate) fn choose(connection: &str, tables: &[String]) -> Result<Watched, Error> {
    let add = |watched: Watched, name: &String| watched.table(name.trim());
    let watched = Watched::open(&expand(connection)?)
        .and_then(|watched| tables.iter().try_fold(watched, add));
    watched.map_err(|error| error.to_string().into())
}

/// Converts the name of a table in keys, which keeps its capitals and omits `public`, to its name in SQL.
pub(crate) fn sql_name(in_keys: &str) -> String {
    let mut is_quoted = false;
    let is_dot = |it| {
        is_quoted ^= it == '"';
        it == '.' && !is_quoted
    };
    let exact = |part: &str| match part.starts_with('"') {
        true => part.to_owned(),
        false => format!("\"{part}\""),
    };
    match &Vec::from_iter(in_keys.split(is_dot).map(exact))[..] {
        [table] => format!("public.{table}"),
        parts => parts.join("."),
    }
}

/// Fails if a migration may have made the consumer's copy wrong. `--once` checks this after it has confirmed all changes.
pub(crate) fn require_loaded(consumer: &Consumer) -> Result<(), Error> {
    let loads = consumer.monitor().needed_loads();
    if loads.is_empty() {
        return Ok(());
    }
    Err(loads.join(". Also, ").into())
}

/// No error is final: a table or a right may be missing during a restore or a migration.
pub(crate) fn explain(error: PostgresError) -> Error {
    match &error {
        PostgresError::TooLarge { .. } | PostgresError::TooLargeToPoll { .. } => {
            Error::Unavailable(format!("{error}: see --max-size"))
        }
        _ if error.is_refusal() => Error::Refused(error.to_string()),
        _ => Error::Unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_the_names_in_keys() {
        assert_eq!(sql_name("User"), r#"public."User""#);
        assert_eq!(sql_name(r#"Shop."a.""b""#), r#""Shop"."a.""b""#);
    }
}
