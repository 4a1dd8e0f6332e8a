//! `install`, `status` and `remove` for PostgreSQL.

use std::io::{self, Write as _};

use kvwatch_postgres::{Mode, Report};

use crate::args::{Install, Remove};
use crate::database::postgres::{choose, explain};
use crate::error::Error;
use crate::terminal::print;

pub(super) fn install(connection: &str, args: &Install) -> Result<(), Error> {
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

pub(super) fn status(connection: &str, tables: &[String]) -> Result<(), Error> {
    describe(&choose(connection, tables)?.status().map_err(explain)?)
}

pub(super) fn remove(connection: &str, args: &Remove) -> Result<(), Error> {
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
