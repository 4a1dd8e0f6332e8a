//! `install`, `status` and `remove` for SQLite.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use kvwatch_sqlite::Watched;
use kvwatch_sqlite::status::{Status, WatchedTable};

use super::tools;
use crate::args::{Install, Remove};
use crate::database::sqlite::Database;
use crate::error::Error;
use crate::terminal::{print, quote};

/// Installs the triggers of the named tables, and repairs those of the others.
pub(super) fn install(args: &Install) -> Result<(), Error> {
    let database = Database::inspect(&args.file)?;
    if args.tables.is_empty() && database.status.watched.is_empty() {
        return Err(database.no_table_named());
    }
    let columns = args.chosen_columns()?;
    let add = |watched: Watched, table: &String| match &columns {
        Some(columns) => watched.table_columns(table, columns),
        None => watched.table(table),
    };
    let retention = args.retention(database.status.retention);
    let installed = Watched::open(&args.file)
        .and_then(|watched| args.tables.iter().try_fold(watched, add))
        .map(|watched| retention.into_iter().fold(watched, Watched::retention))
        .and_then(Watched::spawn);
    drop(installed.map_err(|error| database.explain(&error))?);
    let installed = Database::inspect(&args.file)?;
    for table in &installed.status.watched {
        print(&format!("{}: {}", table.name, describe(&installed, table)))?;
    }
    print(&summarize(&installed))?;
    let has_added = args
        .tables
        .iter()
        .any(|table| database.watched(table).is_none());
    if has_added && !database.status.watched.is_empty() {
        print(
            "Running commands need a restart to include an added table. If they use --position, name a new file.",
        )?;
    }
    print(
        "Set the limits with --keep-changes, --keep-size or --keep-age. Each applies until you set it to `unlimited`. \
         Whoever can read the file can read the logged rows: keep secrets out with `install --columns`.",
    )?;
    print(&format!(
        "With triggers, a migration fails if it renames a column and then drops it. Run such migrations as `kvwatch \
         migrate {} -- COMMAND`.",
        quote(args.file.display())
    ))?;
    if has_rollback_journal(&args.file) {
        print(
            "The file has a rollback journal, so a follower can make the writes of a program without a busy timeout fail. \
             To avoid that, run `PRAGMA journal_mode = WAL` on it. Even then, each start of a follower writes, so begin \
             transactions that read and then write with `BEGIN IMMEDIATE`.",
        )?;
    }
    let warnings = tools::warnings(&installed);
    warnings.iter().try_for_each(|line| print(line))
}

/// Reads the write version in the header. No connection may be open, because closing the file would release its locks.
fn has_rollback_journal(file: &Path) -> bool {
    let mut header = [0; 19];
    File::open(file)
        .and_then(|mut file| file.read_exact(&mut header))
        .is_ok()
        && header[18] == 1
}

pub(super) fn status(file: &Path, tables: &[String]) -> Result<(), Error> {
    let database = Database::inspect(file)?;
    let status = &database.status;
    let is_unknown = |name: &&String| !database.has_table(name) && database.watched(name).is_none();
    if let Some(table) = tables.iter().find(is_unknown).cloned() {
        return Err(database.explain(&kvwatch_sqlite::Error::NoSuchTable { table }));
    }
    let is_named = |table: &str| {
        tables.is_empty() || tables.iter().any(|name| name.eq_ignore_ascii_case(table))
    };
    print(&summarize(&database))?;
    for table in status.watched.iter().filter(|table| is_named(&table.name)) {
        print(&format!("  {}: {}", table.name, describe(&database, table)))?;
    }
    let others = status.tables.iter().filter(|table| is_named(table));
    let mut others = others.filter(|table| database.watched(table).is_none());
    others.try_for_each(|table| print(&format!("  {table}: not logged")))
}

/// The first line of `status`.
fn summarize(database: &Database<'_>) -> String {
    let (status, file) = (&database.status, database.path.display());
    let install = database.install_command(&[]);
    let log = match status.log_size {
        _ if !status.is_installed => "not installed, so tail and serve only read it".to_owned(),
        _ if status.has_other_format => "installed by another release of kvwatch".to_owned(),
        Some(_) => format!("installed, with {}", describe_log(status)),
        None if status.watched.is_empty() => format!(
            "not installed, but it has leftover tables of kvwatch, as from a schema dump: run `{install} --table NAME` \
             or `kvwatch remove {}`. In Rails, set `ActiveRecord::SchemaDumper.ignore_tables = [/^kvwatch_/]`",
            quote(&file)
        ),
        None => format!("the log is damaged, and writes may fail: run `{install}`"),
    };
    format!("{file}: {log}")
}

/// States the present size of the log and its limits.
fn describe_log(status: &Status) -> String {
    let ((rows, bytes), retention) = (status.log_size.unwrap_or_default(), status.retention);
    let entries = |count| format!("{count} {}", if count == 1 { "entry" } else { "entries" });
    let limits = [
        retention.max_events().map(entries),
        retention.max_bytes().map(describe_size),
        retention
            .max_age()
            .map(|age| format!("an age of {} s", age.as_secs_f64())),
    ];
    let bound = match Vec::from_iter(limits.into_iter().flatten()).join(" or ") {
        limits if limits.is_empty() => "no limit".to_owned(),
        limits => format!("writers trim it at {limits}"),
    };
    format!(
        "{} in the log ({}); {bound}",
        entries(rows),
        describe_size(bytes)
    )
}

#[expect(clippy::cast_precision_loss, reason = "it prints one decimal")]
fn describe_size(bytes: u64) -> String {
    let units = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, size)| bytes >= *size) {
        Some((unit, size)) => format!(
            "{} {unit}",
            (bytes as f64 / size as f64 * 10.0).round() / 10.0
        ),
        None => format!("{bytes} bytes"),
    }
}

fn describe(database: &Database<'_>, table: &WatchedTable) -> String {
    let install = database.install_command(&[]);
    match &table.columns {
        _ if !database.has_table(&table.name) => "the table is missing".to_owned(),
        _ if table.triggers_on.is_some() && database.status.shadows.contains(&table.name) => {
            format!(
                "triggers on this shadow table can crash the application: run `{install}` to remove them"
            )
        }
        _ if let Some(refusal) = &table.refusal => format!("cannot be logged: {refusal}"),
        _ if database.status.is_suspended => {
            "its triggers are suspended for a migration".to_owned()
        }
        _ if table.triggers_on.is_none() => format!("its triggers are missing: run `{install}`"),
        _ if table.is_outdated => format!("its triggers are outdated: run `{install}`"),
        Some(columns) => format!("logged, with the columns {}", columns.join(", ")),
        None => "logged, with all columns".to_owned(),
    }
}

/// Removes the triggers of the named tables. With the last table, or without a name, the log goes too.
pub(super) fn remove(args: &Remove) -> Result<(), Error> {
    let database = Database::inspect(&args.file)?;
    let (file, mut kept) = (args.file.display(), database.watched_names());
    for table in &args.tables {
        let unknown = || {
            format!(
                "{file}: table `{table}` is not logged: see `kvwatch status {}`",
                quote(&file)
            )
        };
        let watched = database.watched(table).ok_or_else(unknown)?;
        kept.retain(|name| *name != watched.name);
    }
    if !database.status.is_installed && database.status.chosen.is_empty() {
        return print(&format!("{file}: not installed, so nothing was removed"));
    }
    let removes_all = args.tables.is_empty() || kept.is_empty();
    // These include the choices that only the file beside the database has, as after a restore.
    let mut forgotten = BTreeSet::from_iter(database.status.chosen.iter().map(String::as_str));
    forgotten.retain(|table| {
        removes_all
            || args
                .tables
                .iter()
                .any(|name| name.eq_ignore_ascii_case(table))
    });
    if !forgotten.is_empty() && !args.forget_columns {
        return Err(format!(
            "{file}: nothing was removed, because tail, run and serve would then show the columns of `{}` that `install \
             --columns` hides: give those commands their own --columns, and confirm with --forget-columns. If the \
             table was renamed, first run `install --columns` for its new name",
            Vec::from_iter(forgotten).join("`, `")
        )
        .into());
    }
    let explain = |error| database.explain(&error);
    let watched = Watched::open(&args.file).map_err(explain)?;
    if removes_all {
        watched.remove().map_err(explain)?;
        print(&format!(
            "{file}: removed all triggers and the log, with any changes that a stopped `tail --position` has not read"
        ))?;
        return report_forgotten(&database, &[]);
    }
    // Followers may rely on a table that is still logged.
    let mut removed = args
        .tables
        .iter()
        .filter_map(|table| database.watched(table));
    if removed.any(|table| table.refusal.is_none()) {
        watched.check_unused().map_err(explain)?;
    }
    let tables = args.tables.iter();
    let watched = tables.fold(watched, |watched, table| watched.unwatch_table(table));
    drop(watched.spawn().map_err(explain)?);
    print(&format!("{file}: still logged: {}", kept.join(", ")))?;
    report_forgotten(&database, &kept)
}

/// Names the choices of columns that the database had for other tables than the `kept` ones.
fn report_forgotten(database: &Database<'_>, kept: &[String]) -> Result<(), Error> {
    for table in &database.status.watched {
        if let Some(columns) = &table.columns
            && !kept.contains(&table.name)
        {
            print(&format!(
                "{}: forgot the choice of columns ({}), so tail, run and serve now show all columns",
                table.name,
                columns.join(", ")
            ))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use kvwatch_sqlite::rusqlite::Connection;
    use tempfile::TempDir;

    use super::*;
    use crate::args::Command;

    /// What Rails creates from the `schema.rb` of a watched database.
    const DUMPED: &str = "
        CREATE TABLE kvwatch_marks(revision integer PRIMARY KEY AUTOINCREMENT NOT NULL, time integer, bytes integer);
        CREATE TABLE kvwatch_shapes(id integer PRIMARY KEY AUTOINCREMENT NOT NULL, name text, columns text, keys text,
            rowid integer);
        CREATE TABLE kvwatch_tables(name text NOT NULL PRIMARY KEY, shape integer, chosen text)";

    struct File(TempDir);

    impl File {
        fn new(sql: &str) -> Self {
            let file = Self(tempfile::tempdir().unwrap());
            file.sql(&format!("CREATE TABLE t(id INTEGER PRIMARY KEY, v); {sql}"));
            file
        }

        fn sql(&self, sql: &str) {
            let connection = Connection::open(self.0.path().join("app.db")).unwrap();
            connection.execute_batch(sql).unwrap();
        }

        /// Runs a command with the file as its last argument.
        fn run(&self, line: &str) -> Result<(), clap::Error> {
            let path = self.0.path().join("app.db");
            let words = line.split(' ').chain(path.to_str());
            match Command::try_parse_from(words)? {
                Command::Install(args) => install(&args).unwrap(),
                Command::Remove(args) => remove(&args).unwrap(),
                other => panic!("{other:?}"),
            }
            Ok(())
        }

        #[track_caller]
        fn reports(&self, text: &str) {
            let path = self.0.path().join("app.db");
            let database = Database::inspect(&path).unwrap();
            let tables = database
                .status
                .watched
                .iter()
                .map(|it| describe(&database, it));
            let status = summarize(&database) + "\n" + &String::from_iter(tables);
            assert!(status.contains(text), "{status}");
        }
    }

    #[test]
    fn gives_working_advice_for_a_schema_dump() {
        for (advice, result) in [
            ("kvwatch install --table t", "logged, with all columns"),
            ("kvwatch remove", "only read it"),
        ] {
            let file = File::new(DUMPED);
            for part in [
                "not installed",
                "--table NAME",
                "kvwatch remove",
                "ignore_tables",
            ] {
                file.reports(part);
            }
            file.run(advice).unwrap();
            file.reports(result);
        }
    }

    #[test]
    fn flags_change_only_their_own_limit() {
        let file = File::new("");
        file.run("kvwatch install --table t").unwrap();
        file.reports(
            "0 entries in the log (0 bytes); writers trim it at 1000000 entries or 256 MiB\n",
        );
        file.run("kvwatch install --keep-size 1536KiB --keep-age 2h")
            .unwrap();
        file.run("kvwatch install --keep-changes 500").unwrap();
        file.sql("INSERT INTO t VALUES(1, zeroblob(2048))");
        file.reports("1 entry in the log (2 KiB); writers trim it at 500 entries or 1.5 MiB or an age of 7200 s");
        file.run(
            "kvwatch install --keep-changes unlimited --keep-size unlimited --keep-age unlimited",
        )
        .unwrap();
        file.reports("no limit");
    }

    #[test]
    fn refuses_limits_that_it_cannot_read() {
        let file = File::new("");
        for flag in [
            "size 0",
            "size 1,5MB",
            "size 99999999999999GiB",
            "age 5",
            "changes 5s",
        ] {
            let refused = file
                .run(&format!("kvwatch install --keep-{flag}"))
                .unwrap_err();
            assert!(
                refused.to_string().contains(", or `unlimited`"),
                "{refused}"
            );
        }
    }

    #[test]
    fn reports_triggers_that_a_migration_has_outdated() {
        let file = File::new("CREATE UNIQUE INDEX i ON t(v)");
        file.run("kvwatch install --table t").unwrap();
        file.sql("DROP INDEX i");
        file.reports("its triggers are outdated: run `kvwatch install");
        file.run("kvwatch install").unwrap();
        file.reports("logged, with all columns");
        file.sql("DROP TABLE t; CREATE TABLE t(v)");
        file.reports("cannot be logged: table `t` has no primary key");
    }
}
