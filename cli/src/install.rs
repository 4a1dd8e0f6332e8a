//! The commands `install`, `status` and `remove`.

mod postgres;
mod sqlite;
mod tools;

use std::path::Path;
use std::process;
use std::time::Duration;

use crate::args::{Install, Remove, connection};
use crate::database::postgres::SLOT_IS_FOR_POSTGRES;
use crate::error::Error;
use crate::os::stop::until_stopped;

const SQL_IS_FOR_POSTGRES: &str = "--sql is for PostgreSQL: for a SQLite file, leave it out";

pub(crate) fn install(args: &Install) -> Result<(), Error> {
    match connection(&args.file) {
        Some(connection) => postgres::install(connection, args),
        None if args.sql => Err(SQL_IS_FOR_POSTGRES.into()),
        None if args.slot.is_some() => Err(SLOT_IS_FOR_POSTGRES.into()),
        None => finish(&args.file, || sqlite::install(args)),
    }
}

pub(crate) fn status(database: &Path, tables: &[String]) -> Result<(), Error> {
    match connection(database) {
        Some(connection) => postgres::status(connection, tables),
        None => sqlite::status(database, tables),
    }
}

pub(crate) fn probe(database: &Path, slot: &str) -> Result<(), Error> {
    let connection = connection(database).ok_or(SLOT_IS_FOR_POSTGRES)?;
    postgres::probe(connection, slot)
}

pub(crate) fn remove(args: &Remove) -> Result<(), Error> {
    match connection(&args.file) {
        Some(_) if args.forget_columns => {
            Err("--forget-columns is for SQLite: leave it out".into())
        }
        Some(connection) => postgres::remove(connection, args),
        None if args.sql => Err(SQL_IS_FOR_POSTGRES.into()),
        None if args.slot.is_some() => Err(SLOT_IS_FOR_POSTGRES.into()),
        None => finish(&args.file, || sqlite::remove(args)),
    }
}

/// Runs a write to a database. A signal ends it, but not while that would leave its lock directory behind.
fn finish(file: &Path, write: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    const INTERRUPTED: i32 = 130;
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let lock = file.with_added_extension("lock");
    let is_held = move || {
        lock.metadata()
            .is_ok_and(|it| it.is_dir() && it.permissions().readonly())
    };
    until_stopped(INTERRUPTED, async |stop| {
        tokio::spawn(async move {
            stop.requested().await;
            while is_held() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            process::exit(INTERRUPTED);
        });
        write()
    })
}
