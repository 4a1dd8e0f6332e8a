//! `install`, `status` and `remove` for PostgreSQL, and its errors in the terms of this command.

use std::io::{self, Write as _};
use std::path::Path;

use kvwatch_postgres::{Error as PostgresError, Mode, Report, Watched};

use crate::args::{Install, Remove};
use crate::error::Error;
use crate::terminal::print;

/// The parameters with which a connection string of `key=value` pairs usually starts.
const FIRST_KEYS: [&str; 8] = [
    "dbname", "host", "hostaddr", "password", "port", "service", "sslmode", "user",
];

/// Precedes the name of a variable that holds the connection string, which keeps its password out of `ps`.
const FROM_VARIABLE: &str = "env:";

/// Returns the source if it is a connection string, or names a variable with one.
pub(crate) fn connection(source: &Path) -> Option<&str> {
    let text = source.to_str()?.trim();
    if text.starts_with(FROM_VARIABLE) {
        return (!source.exists()).then_some(text);
    }
    let lower = text.to_ascii_lowercase();
    let scheme = lower.split_once("://").map(|(scheme, _)| scheme);
    let is_url = scheme.is_some_and(|it| it.contains("postgres") || it == "postgis");
    let is_pair = |word: &str| {
        word.split_once('=')
            .is_some_and(|(key, _)| FIRST_KEYS.contains(&key))
    };
    let has_pairs = lower.replace(" =", "=").split([' ', ';']).any(is_pair);
    (is_url || has_pairs && scheme.is_none_or(|it| it.contains('=')) && !source.exists())
        .then_some(text)
}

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
    value.ok_or_else(|| {
        format!("variable {name} is not set: export a connection string of PostgreSQL in it").into()
    })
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

pub(crate) fn install(connection: &str, args: &Install) -> Result<(), Error> {
    if args.tables.is_empty() {
        return Err("name the tables with --table".into());
    }
    if args.retention(Default::default()).is_some() {
        return Err(
            "PostgreSQL gets no log, so there is nothing to keep: leave out the --keep flags"
                .into(),
        );
    }
    let watched = choose(connection, &args.tables)?;
    if let Some(columns) = args.chosen_columns()? {
        let chosen = watched.table_columns(args.tables[0].trim(), &columns);
        let report = chosen.and_then(|it| it.status()).map_err(explain)?;
        let grant = &report.tables[0].grant;
        return Err(format!(
            "in PostgreSQL, the role decides which columns followers show: run `{grant} ROLE` for a role without \
             other rights on the table, follow as that role, and install without --columns"
        )
        .into());
    }
    if args.sql {
        return print_sql(&watched.install_sql().map_err(explain)?);
    }
    watched.install().map_err(explain)?;
    describe(&watched.status().map_err(explain)?)?;
    print(
        "While a table has a publication and no primary key, PostgreSQL refuses to update or delete its rows, unless \
         it has another replica identity. Run `kvwatch remove` before a migration that drops a key.",
    )
}

pub(crate) fn status(connection: &str, tables: &[String]) -> Result<(), Error> {
    describe(&choose(connection, tables)?.status().map_err(explain)?)
}

pub(crate) fn remove(connection: &str, args: &Remove) -> Result<(), Error> {
    let watched = choose(connection, &args.tables)?;
    if args.sql {
        return print_sql(&watched.remove_sql());
    }
    match &watched.remove().map_err(explain)?[..] {
        [] => print("nothing to remove: no such table is installed"),
        tables => (tables.iter()).try_for_each(|it| print(&format!("{it}: no longer published"))),
    }
}

/// Unlike `print`, this escapes nothing, which would change the statement.
fn print_sql(sql: &str) -> Result<(), Error> {
    writeln!(io::stdout(), "{sql}").map_err(Error::output)
}

fn describe(report: &Report) -> Result<(), Error> {
    let (database, followers) = (&report.database, report.followers);
    let has_tables = !report.tables.is_empty();
    print(&match report.mode {
        Mode::Slot if !has_tables && report.obstacles.is_empty() => format!(
            "{database}: no table is installed, so followers poll. To get each commit, run `kvwatch install URL --table NAME`"
        ),
        _ if !has_tables => format!(
            "{database}: no installed table suits this role, so followers poll, and need --table"
        ),
        Mode::Refused => format!("{database}: followers with this role are refused"),
        Mode::Slot => {
            format!("{database}: followers get each commit through a slot ({followers} now)")
        }
        _ => format!("{database}: followers poll, so quick changes of a row may merge"),
    })?;
    let conjunction = if report.mode == Mode::Slot && has_tables {
        "but"
    } else {
        "because"
    };
    for obstacle in &report.obstacles {
        print(&format!("  {conjunction} {obstacle}"))?;
    }
    report.tables.iter().try_for_each(|table| {
        let state = (table.publication.as_ref()).map_or("not published", |_| "published");
        print(&format!(
            "  {}: {state}, with {}",
            table.name,
            table.columns.join(", ")
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_connection_strings_from_other_sources() {
        for text in [
            "postgres://",
            " PostgreSQL+psycopg://a@b/c",
            "jdbc:postgresql://b/c",
            "application_name=x host = b password=a://b",
            "Host=b;Password=c",
        ] {
            assert!(connection(text.as_ref()).is_some(), "{text}");
        }
        for text in [
            "postgres.db",
            "year=2026/app.db",
            "http://postgres/?a host=b",
        ] {
            assert_eq!(connection(text.as_ref()), None, "{text}");
        }
    }

    #[test]
    fn quotes_the_names_in_keys() {
        assert_eq!(sql_name("User"), r#"public."User""#);
        assert_eq!(sql_name(r#"Shop."a.""b""#), r#""Shop"."a.""b""#);
    }
}
