//! A SQLite file as a source: through its log if the tables have triggers, and read-only otherwise.

use kvwatch::Selector;
use kvwatch::source::SourceError;
use kvwatch_sqlite::{Driver, Error as SqliteError, ReadOnly, RowKey, Watched, table};

use super::columns;
use super::origin::{Kind, Origin};
use super::prefix::split_prefix;
use super::start::{Consumer, DuringMigration, Start};
use super::store::Follower;
use crate::args::Keys;
use crate::database::sqlite::{Database, is_denied, is_locked};
use crate::error::Error;
use crate::terminal::{notify, say};

const MAX_SIZE: usize = 1 << 30;

const LOG: Kind = Kind {
    is_remote: false,
    waits_while_behind: false,
    why_removed: "the schema or the triggers changed, or the changes exceeded the limits of the log",
    why_diverged: "the database was restored or replaced, or its log was removed",
    why_no_resume: None,
    explain: lock,
};
const READ_ONLY: Kind = Kind {
    why_removed: "a table went missing or came back, or the output was too slow",
    why_diverged: "the read-only mode cannot resume, or the database was restored or replaced",
    why_no_resume: Some("the read-only mode cannot resume"),
    ..LOG
};

fn lock(error: &SourceError) -> Option<Error> {
    let error = error.downcast()?;
    is_locked(&error).then(|| Error::Locked(error.to_string()))
}

pub(super) fn open(keys: &Keys, start: &Start) -> Result<Origin, Error> {
    let choices = columns::Stamp::of(&keys.source);
    let database = Database::inspect(&keys.source)?;
    if database.status.is_suspended && start.during_migration == DuringMigration::Wait {
        let text = format!("{} is being migrated", database.path.display());
        return Err(Error::Locked(text));
    }
    // A restore may create the file long before it commits the tables.
    if database.status.tables.is_empty() && database.status.watched.is_empty() {
        let reason = "the database has no tables yet: check the path, or create them";
        let text = format!("{}: {reason}", database.path.display());
        return Err(Error::Unavailable(text));
    }
    let (mut tables, mut selector) = select(&database, keys, |name| database.spell(name))?;
    let is_logged = tables.iter().all(|it| database.watched(it).is_some());
    let mut remedy = format!("run `{}`", database.install_command(&tables));
    let mut driver = None;
    if is_logged && !database.status.has_other_format {
        // The log keeps the letter case with which a table was installed.
        let as_logged = |name: &str| {
            database
                .watched(name)
                .map_or(name, |table| &table.name)
                .to_owned()
        };
        let (logged, logged_keys) = select(&database, keys, as_logged)?;
        match follow_log(&database, keys, &logged, start) {
            Ok(followed) => (driver, selector) = (Some(followed), logged_keys),
            Err(error) if is_denied(&error) => {
                if !keys.are_named() {
                    skip_dropped(&database, &mut tables);
                    selector = Selector::any(tables.iter().map(|name| table(name)));
                }
                remedy = "get write access to the file and its directory".to_owned();
            }
            Err(error) => return Err(database.explain(&error)),
        }
    }
    let mut opened = match driver {
        Some(driver) => Origin::new(driver.source(), &LOG, Follower::Log(driver)),
        None => read_only(&database, keys, &tables, start, &remedy)?,
    };
    opened.selector = selector;
    opened.choices = Some(choices);
    Ok(opened)
}

fn follow_log(
    database: &Database<'_>,
    keys: &Keys,
    tables: &[String],
    start: &Start,
) -> Result<Driver, SqliteError> {
    // Without `table`, this follows the log and adds nothing to it.
    let mut watched = Watched::open(database.path)?.reads_tables(tables, keys.are_named());
    // A follower gets its unread changes before the reset of a migration. A mirror could give them to the wrong user.
    watched = watched.doubtful_backlog(start.consumer != Consumer::Mirror);
    watched = watched.incomplete_rows(start.wants_incomplete_rows);
    if !keys.rules.grants.is_empty() {
        watched = watched.guards_access();
    }
    if let Some(age) = keys.stale_after {
        watched = watched.stale_after(age);
    }
    let (_, driver) = watched.spawn()?;
    if keys.max_size.is_some() {
        say("warning: --max-size has no effect on tables with triggers");
    }
    Ok(driver)
}

/// Returns the tables that the flags name, and their selected keys. Without flags, these are the logged tables.
fn select(
    database: &Database<'_>,
    keys: &Keys,
    spell: impl Fn(&str) -> String,
) -> Result<(Vec<String>, Selector), Error> {
    let mut names = keys.tables.clone();
    if !keys.are_named() {
        names = database.watched_names();
        // The start unwatches them.
        let shadows = &database.status.shadows;
        if !names.iter().all(|name| shadows.contains(name)) {
            names.retain(|name| !shadows.contains(name));
        }
    }
    let mut tables = Vec::from_iter(names.iter().map(|name| spell(name)));
    let mut selectors: Vec<_> = tables.iter().map(|name| table(name)).collect();
    for prefix in &keys.prefixes {
        let (name, rest) = split_prefix(prefix)?;
        let name = spell(&name);
        let start = RowKey::new(&name).to_bytes();
        selectors.push(Selector::prefix([&start, rest.as_bytes()].concat()));
        tables.push(name);
    }
    tables.sort();
    tables.dedup();
    match tables.is_empty() {
        true => Err(database.no_table_named()),
        false => Ok((tables, Selector::any(selectors))),
    }
}

/// Leaves out the tables that a migration has dropped, unless no other table remains.
fn skip_dropped(database: &Database<'_>, tables: &mut Vec<String>) {
    let dropped = &database.status.dropped;
    if tables.iter().all(|name| dropped.contains(name)) {
        return;
    }
    for name in tables.extract_if(.., |name| dropped.contains(name)) {
        say(format_args!(
            "warning: a migration has dropped table `{name}`. If it returns, restart this command"
        ));
    }
}

/// Opens the read-only mode, and says so. The `remedy` leads to the other mode.
fn read_only(
    database: &Database<'_>,
    keys: &Keys,
    tables: &[String],
    start: &Start,
    remedy: &str,
) -> Result<Origin, Error> {
    let explain = |error| database.explain(&error);
    let opened = ReadOnly::open(database.path).map_err(explain)?;
    let opened = tables.iter().try_fold(opened, |it, name| it.table(name));
    let mut opened = opened
        .map_err(explain)?
        .max_bytes(keys.max_size.unwrap_or(MAX_SIZE));
    if let Some(age) = keys.stale_after {
        opened = opened.stale_after(age);
    }
    columns::refuse_renamed(database, tables)?;
    if start.is_durable {
        return Err(format!("--position needs the log of changes: {remedy}").into());
    }
    columns::refuse_chosen(database, tables, remedy)?;
    let (_, driver) = opened.spawn().map_err(explain)?;
    notify(format_args!(
        "read-only mode: it compares states, so quick changes of a row may merge. To get each one, {remedy}, and \
         restart this command"
    ));
    let source = driver.source();
    Ok(Origin::new(source, &READ_ONLY, Follower::ReadOnly(driver)))
}
