//! The `--columns` of a slot's consumer, with the names that the catalog has.

use kvwatch_postgres::{Error as PostgresError, Watched};

use super::find_column;
use super::postgres::{choose, explain, sql_name};
use crate::args::KeyColumns;
use crate::error::Error;

/// Applies the flags, whose names may have any case. The inner error may pass.
pub(crate) fn choose_columns(
    connection: &str,
    slot: &str,
    flags: &[KeyColumns],
) -> Result<Result<Watched, PostgresError>, Error> {
    let mut watched = choose(connection, &[])?;
    for flag in flags {
        let table = match table_or_only(connection, slot, &flag.table)? {
            Ok(table) => table,
            Err(error) => return Ok(Err(error)),
        };
        let slot = choose(connection, std::slice::from_ref(&table))?.slot(slot);
        let known = match slot.and_then(|slot| slot.column_names()) {
            Ok(known) => known,
            Err(error) => return Ok(Err(error)),
        };
        let spell = |name: &String| {
            find_column(&known, name, String::as_str)
                .unwrap_or(name)
                .clone()
        };
        let columns = Vec::from_iter(flag.columns.iter().map(spell));
        let columns = Vec::from_iter(columns.iter().map(String::as_str));
        watched = watched.table_columns(&table, &columns).map_err(explain)?;
    }
    Ok(Ok(watched))
}

/// Replaces an empty name by that of the slot's only table. The inner error may pass.
fn table_or_only(
    connection: &str,
    name: &str,
    table: &str,
) -> Result<Result<String, PostgresError>, Error> {
    if !table.is_empty() {
        return Ok(Ok(table.to_owned()));
    }
    let slots = match choose(connection, &[])?.slots() {
        Ok(slots) => slots,
        Err(error) => return Ok(Err(error)),
    };
    let slot = slots
        .iter()
        .find(|slot| slot.name.eq_ignore_ascii_case(name.trim()));
    match slot.map(|slot| &slot.tables[..]) {
        Some([only]) => Ok(Ok(sql_name(only))),
        Some(_) => {
            Err("--columns: write TABLE=COLUMNS, unless the slot has exactly one table".into())
        }
        None => Err(format!("slot {name} does not exist: `kvwatch status` lists the slots").into()),
    }
}
