//! A PostgreSQL database as a source: through a replication slot if it can have one, and by polling otherwise.

use std::time::Duration;

use kvwatch::Selector;
use kvwatch_postgres::{Error as PostgresError, Mode, Safeguards, TableReport, table};

use super::origin::{Kind, Origin};
use super::prefix::split_prefix;
use super::start::Start;
use super::store::Follower;
use crate::args::Keys;
use crate::database::postgres::{choose, explain, sql_name};
use crate::error::Error;
use crate::rules::{TableNames, has_columns, needed_columns};

const POLL: Duration = Duration::from_secs(1);

const KEEPS_NO_CHANGES: &str =
    "without --slot, PostgreSQL keeps no changes for a follower that has stopped";

const POSTGRES: Kind = Kind {
    is_remote: false,
    waits_while_behind: false,
    why_removed: "the connection broke, the schema changed, a table was truncated, or the output was too slow",
    why_diverged: KEEPS_NO_CHANGES,
    why_no_resume: Some(KEEPS_NO_CHANGES),
    explain: |_| None,
};

pub(super) async fn open(
    connection: &str,
    keys: &Keys,
    start: &Start,
    mut safeguards: Safeguards,
) -> Result<Origin, Error> {
    if start.is_durable {
        let remedy = "replace it by --slot NAME after `kvwatch install --slot NAME`, or by --state";
        return Err(format!("--position: {KEEPS_NO_CHANGES}: {remedy}").into());
    }
    let mut tables = keys.tables.clone();
    let mut selectors = Vec::new();
    let mut described = Vec::new();
    if !tables.is_empty() || !keys.are_named() {
        // Only the server knows the installed tables, and the connection string may set their schema.
        described = describe(connection, &tables)?;
        selectors.extend(described.iter().map(|found| table(&found.name)));
        tables = described
            .iter()
            .map(|found| sql_name(&found.name))
            .collect();
    }
    for prefix in &keys.prefixes {
        // Keys omit the default schema.
        let prefix = prefix.strip_prefix("public.").unwrap_or(prefix);
        tables.push(sql_name(&split_prefix(prefix)?.0));
        selectors.push(Selector::prefix(prefix));
    }
    if tables.is_empty() {
        // A restore creates the publications last.
        let reason = "no table is installed: name one with --table";
        return Err(Error::Unavailable(reason.to_owned()));
    }
    let mut watched = choose(connection, &tables)?.or_poll(POLL);
    let selector = Selector::any(selectors);
    if !keys.columns.is_empty() && !keys.prefixes.is_empty() {
        described = describe(connection, &tables)?;
    }
    let followed = TableNames::new(&selector);
    for table in &described {
        refuse_renamed(keys, &followed, table)?;
        if let Some(columns) = needed_columns(keys, &followed, &table.name, &table.columns) {
            watched = watched
                .table_at_most(&sql_name(&table.name), columns)
                .map_err(explain)?;
        }
    }
    // A migration of one table may take away the grant to the rows of another. A rule on a claim reads only the row itself.
    safeguards.checks_each_batch = keys.rules.join_tables();
    watched = watched.safeguards(safeguards);
    if let Some(bytes) = keys.max_size {
        watched = watched.max_bytes(bytes);
    }
    if let Some(age) = keys.stale_after {
        watched = watched.stale_after(age);
    }
    let driver = match watched.spawn_async().await {
        Ok((_, driver)) => driver,
        Err(error @ PostgresError::TooLarge { .. }) if keys.max_size.is_none() => {
            return Err(explain_size(error, connection, &tables));
        }
        Err(error) => return Err(explain(error)),
    };
    let source = driver.source();
    let mut opened = Origin::new(source, &POSTGRES, Follower::Postgres(driver.into()));
    opened.selector = selector;
    Ok(opened)
}

/// Refuses a table that nobody has named, if `--columns` covers only its former name.
fn refuse_renamed(keys: &Keys, followed: &TableNames, table: &TableReport) -> Result<(), Error> {
    if keys.are_named() {
        return Ok(());
    }
    let name = &table.name;
    match &table.former_name {
        Some(former) if has_columns(keys, followed, former) && !has_columns(keys, followed, name) => Err(format!(
            "table `{name}` was installed as `{former}`, and would show the columns that --columns hides there: choose the \
             tables with --table, or give `{name}` its own --columns"
        )
        .into()),
        _ => Ok(()),
    }
}

fn describe(connection: &str, tables: &[String]) -> Result<Vec<TableReport>, Error> {
    let report = choose(connection, tables)?.status().map_err(explain)?;
    Ok(report.tables)
}

/// Adds the reason for polling, if any, because a slot has a higher limit by default.
fn explain_size(error: PostgresError, connection: &str, tables: &[String]) -> Error {
    let error = explain(error);
    if let Ok(watched) = choose(connection, tables)
        && let Ok(report) = watched.status()
        && report.mode == Mode::Polling
        && let Some(obstacle) = report.obstacles.first()
    {
        return Error::Unavailable(format!("{error}. There is no slot, because {obstacle}"));
    }
    error
}
