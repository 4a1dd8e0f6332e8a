//! `install`, `status` and `remove` for PostgreSQL.

use std::io::{self, Write as _};

use kvwatch_postgres::{Error as PostgresError, Mode, Report, SlotReport};

use crate::args::{Install, Remove};
use crate::database::postgres::{choose, explain};
use crate::database::slot_choice::choose_columns;
use crate::error::Error;
use crate::terminal::{print, say};

const KEPT: &str = "kept, because you gave no --slot: ";

pub(super) fn install(connection: &str, args: &Install) -> Result<(), Error> {
    if args.tables.is_empty() && args.slot.is_none() {
        return Err("name the tables with --table".into());
    }
    if args.retention(Default::default()).is_some() {
        return Err(
            "PostgreSQL gets no log, so there is nothing to keep: leave out the --keep flags"
                .into(),
        );
    }
    if let Some(name) = &args.slot {
        return install_slot(connection, name, args);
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

fn install_slot(connection: &str, name: &str, args: &Install) -> Result<(), Error> {
    let mut chosen = args.lists.clone();
    chosen.retain(|list| list.columns != ["*"]);
    let mut watched = choose_columns(connection, name, &chosen)?.map_err(explain)?;
    for table in &args.tables {
        watched = watched.table(table.trim()).map_err(explain)?;
    }
    let mut slot = watched.slot(name).map_err(explain)?;
    for list in &args.lists {
        slot = slot.replace_list(&list.table).map_err(explain)?;
    }
    for table in &args.loads {
        slot = slot.load_table(table.trim()).map_err(explain)?;
    }
    if args.sql {
        let sql = slot.install_sql().map_err(explain)?;
        say(format_args!(
            "this creates only the publication. Afterwards, run `kvwatch install URL --slot {name}` as a role that may replicate"
        ));
        return print_sql(&sql);
    }
    slot.allow_unlimited_wal(args.allow_unlimited_wal)
        .with_state(args.state)
        .install()
        .map_err(explain)?;
    if args.state {
        print("a load is ordered: the consumer gets a reset and all rows")?;
    } else if !args.loads.is_empty() {
        print(&format!(
            "a load is ordered: the consumer gets a truncate and all rows of {}",
            args.loads.join(", ")
        ))?;
    }
    describe_slots(connection, "")?;
    print(&format!(
        "The server keeps its log until a slot's changes are consumed. Run `kvwatch remove URL --slot {name}` when you no \
         longer consume this one."
    ))
}

pub(super) fn status(connection: &str, tables: &[String]) -> Result<(), Error> {
    let report = choose(connection, tables)?.status().map_err(explain)?;
    // Without a table for followers, the slots are all that is installed.
    if report.tables.is_empty() {
        describe_slots(connection, "")?;
        return describe(&report);
    }
    describe(&report)?;
    describe_slots(connection, "")
}

/// Fails unless the slot has every change, can be consumed, and needs neither a load nor a list of columns.
pub(super) fn probe(connection: &str, name: &str) -> Result<(), Error> {
    let slots = choose(connection, &[])?.slots();
    let mut slots = slots.map_err(explain)?.into_iter();
    let slot = slots.find(|slot| slot.name.eq_ignore_ascii_case(name.trim()));
    let slot = slot.ok_or_else(|| {
        format!("slot {name} does not exist: `kvwatch status` without --slot lists the slots")
    })?;
    let printed = print(&summarize(&slot));
    say_warnings(&slot);
    // A role for monitoring need not be one that may consume.
    if let Some(error) = slot.error.filter(|error| !error.is_refusal()) {
        return Err(explain(error));
    }
    if slot.needs_load {
        return Err(format!(
            "slot {} needs a load or a list of columns: see the warnings above",
            slot.name
        )
        .into());
    }
    printed
}

fn say_warnings(slot: &SlotReport) {
    for warning in &slot.warnings {
        say(format_args!("warning: {warning}"));
    }
}

fn summarize(slot: &SlotReport) -> String {
    let consumer = if slot.is_consumed {
        "a consumer"
    } else {
        "no consumer"
    };
    let limit = slot
        .allowed_bytes
        .map_or("without a limit".to_owned(), |bytes| {
            format!("of {bytes} allowed")
        });
    let tables = if slot.tables.is_empty() {
        String::new()
    } else {
        format!(". Its tables: {}", slot.tables.join(", "))
    };
    format!(
        "slot {}: has {consumer}, and retains {} bytes of WAL, {limit}{tables}",
        slot.name, slot.retained_bytes
    )
}

pub(super) fn remove(connection: &str, args: &Remove) -> Result<(), Error> {
    let watched = choose(connection, &args.tables)?;
    if args.sql {
        return print_sql(&watched.remove_sql());
    }
    let removed = match &args.slot {
        None => watched.remove().map_err(explain)?,
        Some(name) => {
            if !watched
                .slot(name)
                .and_then(|slot| slot.remove())
                .map_err(explain_removal)?
            {
                print("nothing to remove: there is no such slot, or it has no such table")?;
            } else if args.tables.is_empty() {
                print(&format!("slot {name}: removed"))?;
            }
            return describe_slots(connection, "still there: ");
        }
    };
    if removed.is_empty() {
        print("nothing to remove: no such table is installed")?;
    }
    for table in removed {
        print(&format!("{table}: no longer published"))?;
    }
    describe_slots(connection, KEPT)
}

fn explain_removal(error: PostgresError) -> Error {
    match error {
        PostgresError::SlotInUse { .. } => format!("{error}: stop it and its spares first").into(),
        other => explain(other),
    }
}

/// The command has done its work by now, so a role that may not list slots only gets a warning.
fn describe_slots(connection: &str, lead: &str) -> Result<(), Error> {
    let slots = choose(connection, &[])?.slots().unwrap_or_else(|error| {
        say(format_args!(
            "warning: cannot list the slots: {}",
            explain(error)
        ));
        Vec::new()
    });
    for slot in slots {
        // Only `status` mentions a slot that may be another program's.
        if !lead.is_empty() && matches!(slot.error, Some(PostgresError::Invalid { .. })) {
            continue;
        }
        print(&format!("{lead}{}", summarize(&slot)))?;
        say_warnings(&slot);
        if let Some(error) = slot.error {
            print(&format!("  {error}"))?;
        }
    }
    Ok(())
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
