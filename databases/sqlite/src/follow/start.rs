//! The start of a follower: one write transaction that prepares the database, and the engine that continues its log.

use std::time::Duration;

use kvwatch::source::Freshness;
use kvwatch::{Builder, Publisher};
use kvwatch_log::Retention;
use rusqlite::Connection;

use crate::capture::catalog::Catalog;
use crate::capture::choices::{self, Choices};
use crate::capture::definitions::Definitions;
use crate::capture::dropped;
use crate::capture::settings::{Choice, Settings};
use crate::capture::shadow::is_shadow;
use crate::capture::state::{self, FORMAT, Health, Position};
use crate::error::{Doing as _, Error};
use crate::file::{self, Followers, Place};
use crate::follow::follower::Follower;
use crate::history::doubts::{self, Backlog, DoubtPolicy, DoubtfulRanges, Migrated};
use crate::history::ends::Ends;
use crate::history::epochs;
use crate::history::log::LogReader;
use crate::history::replay::LogReplay;
use crate::upkeep::objects::Inspector;
use crate::upkeep::repair::Repairer;
use crate::upkeep::{check, install, migrate, objects};

/// What a program asks for. Everything else stays as the file has it.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) watch: Vec<Choice>,
    pub(crate) unwatch: Vec<String>,
    /// Tables that the program reads without installing them.
    pub(crate) reads: Vec<String>,
    /// Tables that the program reads only because they are installed.
    pub(crate) implied: Vec<String>,
    pub(crate) retention: Option<Retention>,
    pub(crate) backlog: Backlog,
    pub(crate) incomplete_rows: bool,
    pub(crate) wants_barrier: bool,
}

impl Request {
    /// The tables that the program has asked for.
    fn needed(&self) -> Vec<String> {
        [self.named(), self.implied.clone()].concat()
    }

    /// The tables that the program has asked for by name.
    pub(crate) fn named(&self) -> Vec<String> {
        let watched = self.watch.iter().map(|choice| &choice.table);
        watched.chain(&self.reads).cloned().collect()
    }

    /// Whether it replaces the table's choice of columns.
    fn chooses(&self, table: &str) -> bool {
        let chosen = self.watch.iter().filter(|it| it.columns.is_some());
        let mut tables = chosen.map(|it| &it.table).chain(&self.unwatch);
        tables.any(|it| it.eq_ignore_ascii_case(table))
    }
}

/// How far the triggers that a start finds can be trusted.
#[derive(Debug, PartialEq, Eq)]
enum Triggers {
    Current,
    /// They must be replaced, but the log says all that watchers need to know.
    Outdated,
    /// They may have missed or misstated changes.
    Doubtful(Migrated),
}

pub(crate) fn start(
    connection: Connection,
    place: Place,
    request: &Request,
    engine: Builder,
    repair_delay: Duration,
) -> Result<(Follower, Followers, Publisher), Error> {
    let (doing, path) = ("read the state of the log", place.path());
    let followers = Followers::open(path)?;
    let ends = Ends::open(path).doing("open the -kvwatch-ends file")?;
    let mut replay = LogReplay::new(path.to_owned());
    let mut inspector = Inspector::default();
    let (publisher, hub, settings, mark, schema, noted) =
        file::in_transaction(&connection, |log| {
            let is_alone = followers.is_alone()?;
            if is_alone {
                // If this start fails, the next one may take its lock for that of a follower.
                ends.close_epoch().doing(doing)?;
            }
            let (known, triggers) = open_log(log, &ends, request, is_alone, &mut inspector)?;
            let evidence = epochs::evidence(log, &ends).doing(doing)?;
            let mut doubts = DoubtfulRanges::load(log).doing(doing)?;
            let settings = apply(log, &known, request, &triggers)?;
            state::seal(log).doing(doing)?;
            doubts::forget_undone_check(log, &ends).doing(doing)?;
            if let Triggers::Doubtful(migrated) = triggers {
                doubts.add(log, &ends, migrated).doing(doing)?;
            }
            doubts.store(log).doing(doing)?;
            let last = Position::read(log).doing(doing)?.last;
            replay.policy = DoubtPolicy {
                start: last,
                backlog: request.backlog,
                incomplete_rows: request.incomplete_rows,
            };
            let engine = engine.last_commit(last.unsigned_abs());
            let engine = engine.replay(replay.clone());
            let (publisher, hub) = epochs::continue_log(log, &ends, engine, &evidence)?;
            let mark = state::mark(log, last).doing(doing)?.unwrap_or_default();
            let schema = state::schema_version(log).doing(doing)?;
            followers.join()?;
            // This comes last, so that earlier errors leave the copy unchanged.
            choices::copy(log, path, &settings, |table| request.chooses(table))?;
            // Nobody else can commit now.
            Ok((publisher, hub, settings, mark, schema, Freshness::now()))
        })?;
    // Replays need the ends of everything up to the start.
    ends.begin(&connection, i64::MAX).doing(doing)?;
    let mut repairer = Repairer::new(
        repair_delay,
        settings,
        request.needed(),
        request.named(),
        &hub,
    );
    // The first status must tell of a suspension or a lost table.
    repairer.check(&connection, &ends, inspector)?;
    file::roll_back(&connection).doing(doing)?;
    let log = LogReader::new(connection, ends, replay.turns.clone());
    let mut follower = Follower::new(log, replay, &hub, repairer, place, mark, noted);
    if request.wants_barrier {
        follower.add_barrier(schema);
    }
    Ok((follower, followers, publisher))
}

/// Creates, rebuilds or migrates the log if it needs that. Returns the settings that it had.
fn open_log(
    log: &Connection,
    ends: &Ends,
    request: &Request,
    is_alone: bool,
    inspector: &mut Inspector,
) -> Result<(Settings, Triggers), Error> {
    let doing = "create the log";
    let has_rows = || Ok(state::has_tables(log)? && state::is_filled(log)?);
    let triggers = match Health::check(log).doing(doing)? {
        Health::Intact if let Some(migrated) = check::migrated(log, ends, inspector)? => {
            Triggers::Doubtful(migrated)
        }
        Health::Intact
            if check::outdated(log, inspector.inspect(log)?, check::Compare::Origin)?
                .is_empty() =>
        {
            Triggers::Current
        }
        Health::Intact => Triggers::Outdated,
        Health::OtherFormat(1..FORMAT) if !is_alone => return Err(Error::InUse),
        Health::OtherFormat(1..FORMAT) if has_rows().doing(doing)? => {
            match migrate::upgrade(log, ends, request.retention.unwrap_or_default())? {
                true => Triggers::Outdated,
                false => Triggers::Doubtful(Migrated::Any),
            }
        }
        Health::OtherFormat(1..FORMAT) | Health::Missing => {
            let copy = Choices::copy_of(log)?;
            let create = || match state::tables(log)?.len() + objects::existing(log)?.len() {
                0 => state::create(log, 0).map(|()| Settings::default()),
                _ => install::rebuild(log, ends, Settings::default(), &copy),
            };
            return Ok((create().doing(doing)?, Triggers::Outdated));
        }
        Health::OtherFormat(found) => {
            let known = FORMAT;
            return Err(Error::Format { found, known });
        }
    };
    Ok((Settings::load(log).doing(doing)?, triggers))
}

/// Installs the triggers for the known settings with the changes that were asked for. Returns these settings.
fn apply(
    log: &Connection,
    known: &Settings,
    request: &Request,
    triggers: &Triggers,
) -> Result<Settings, Error> {
    let doing = "install the triggers";
    let definitions = Definitions::read(log)?;
    let mut settings = known.clone();
    request.unwatch.iter().for_each(|it| settings.unwatch(it));
    for choice in &request.watch {
        settings.watch(choice.clone());
    }
    // Earlier releases accepted shadow tables. The log needs a table, so the last one stays, without triggers.
    for Choice { table, .. } in &known.tables {
        if settings.tables.len() > 1 && is_shadow(&definitions, table) {
            tracing::warn!(table, "a shadow table is no longer watched");
            settings.unwatch(table);
        }
    }
    settings.retention = request.retention.unwrap_or(known.retention);
    if settings.tables.is_empty() {
        return Err(Error::NothingWatched);
    }
    refuse_renamed(log, &definitions, known, &settings)?;
    choices::settle(log, known, &mut settings, |table| request.chooses(table))?;
    if *triggers == Triggers::Current && settings == *known {
        state::pad(log).doing(doing)?;
        // An earlier release may have installed the triggers of a table that is back.
        dropped::prune(log, &settings).doing(doing)?;
        // A backup then has the checks of followers too.
        let stored = Catalog::read(log).and_then(|catalog| catalog.store(log));
        return stored.map(|()| settings).doing(doing);
    }
    install::install(log, &settings)?;
    if install::is_suspended(log).doing(doing)? {
        // The end of the suspension brings a gap.
        return Ok(settings);
    }
    let is_kept = |choice: &Choice| settings.find(&choice.table) == Some(choice);
    if matches!(triggers, Triggers::Doubtful(_)) || !known.tables.iter().all(is_kept) {
        install::add_gap(log).doing(doing)?;
    } else if install::was_followed(log).doing(doing)? {
        // The installation has left the definitions of the application's tables as they were.
        for choice in added(known, &settings) {
            install::announce_rows(log, &definitions, choice)?;
        }
    }
    Ok(settings)
}

/// The tables that were not watched before.
fn added<'a>(known: &Settings, settings: &'a Settings) -> impl Iterator<Item = &'a Choice> {
    let tables = settings.tables.iter();
    tables.filter(|it| known.find(&it.table).is_none())
}

/// Refuses a new table with all its columns while a table with chosen columns is missing.
fn refuse_renamed(
    log: &Connection,
    definitions: &Definitions,
    known: &Settings,
    settings: &Settings,
) -> Result<(), Error> {
    let Some(new) = added(known, settings).find(|it| it.columns.is_none()) else {
        return Ok(());
    };
    for choice in settings.tables.iter().filter(|it| it.columns.is_some()) {
        if choice.if_watchable(log, definitions)?.is_none() {
            let (missing, table) = (choice.table.clone(), new.table.clone());
            return Err(Error::MaybeRenamed { missing, table });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use kvwatch::source::Sink;
    use kvwatch::{Bookmark, Hub, WatchOptions};
    use rusqlite::config::DbConfig;

    use super::*;
    use crate::{SqlitePositions, Watched};

    struct Stepper(Follower, Sink);

    impl Stepper {
        fn step(&mut self, is_notified: bool) -> Result<(), Error> {
            self.0.step(&mut self.1, is_notified).map(drop)
        }
    }

    struct Database {
        path: PathBuf,
        _folder: tempfile::TempDir,
    }

    impl Database {
        fn new() -> Self {
            let _folder = tempfile::tempdir().unwrap();
            let path = _folder.path().join("app.db");
            let create = "CREATE TABLE t(id INTEGER PRIMARY KEY)";
            let application = Connection::open(&path).unwrap();
            application.execute_batch(create).unwrap();
            let watched = Watched::open(&path).unwrap().table("t").unwrap();
            drop(watched.spawn().unwrap());
            Self { path, _folder }
        }

        /// A follower that notices nothing until its next step.
        fn start(&self, request: &Request) -> Result<(Stepper, Followers, Hub), Error> {
            let connection = file::connect(&self.path).unwrap();
            let place = Place::of(&connection, &self.path);
            let (follower, followers, publisher) =
                start(connection, place, request, Builder::new(), Duration::ZERO)?;
            let hub = publisher.hub();
            Ok((Stepper(follower, Sink::new(publisher)), followers, hub))
        }

        fn epoch_of_a_start(&self) -> u64 {
            self.start(&Request::default()).unwrap().2.epoch()
        }

        /// Removes the rows of the log as a restore does, so that others get their numbers.
        fn undo_log(&self) {
            let connection = Connection::open(&self.path).unwrap();
            let triggers = DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
            connection.set_db_config(triggers, false).unwrap();
            let undo = "DELETE FROM kvwatch_log WHERE seq > 0";
            connection.execute_batch(undo).unwrap();
        }

        fn fail_to_start_after_a_restore(&self) {
            let undone = "INSERT INTO revisions VALUES(7, 7)";
            let ends = Ends::open(&self.path).unwrap();
            ends.connection().execute_batch(undone).unwrap();
            let failed = self.start(&Request {
                unwatch: vec!["t".to_owned()],
                ..Request::default()
            });
            assert!(matches!(failed, Err(Error::NothingWatched)));
        }
    }

    #[test]
    fn a_failed_start_hides_no_restore_from_starts() {
        let database = Database::new();
        let unaware = database.start(&Request::default()).unwrap();
        assert_eq!(database.epoch_of_a_start(), unaware.2.epoch());
        database.fail_to_start_after_a_restore();
        assert_ne!(database.epoch_of_a_start(), unaware.2.epoch());
    }

    #[test]
    fn a_failed_start_hides_no_restore_from_followers() {
        let database = Database::new();
        let mut unaware = database.start(&Request::default()).unwrap();
        database.fail_to_start_after_a_restore();
        assert!(matches!(unaware.0.step(true), Err(Error::Replaced { .. })));
    }

    #[test]
    fn no_start_joins_the_epoch_of_an_old_backup() {
        let database = Database::new();
        let old = database.epoch_of_a_start();
        let backup = std::fs::read(&database.path).unwrap();
        database.epoch_of_a_start();
        let _unaware = database.start(&Request::default()).unwrap();
        std::fs::write(&database.path, backup).unwrap();
        assert_ne!(database.epoch_of_a_start(), old);
    }

    #[cfg(unix)]
    #[test]
    fn no_start_joins_followers_that_have_other_ends() {
        let database = Database::new();
        let unaware = database.start(&Request::default()).unwrap();
        for ending in ["-kvwatch-ends", "-kvwatch-ends-wal", "-kvwatch-ends-shm"] {
            std::fs::remove_file(file::beside(&database.path, ending)).unwrap();
        }
        assert_ne!(database.epoch_of_a_start(), unaware.2.epoch());
    }

    #[test]
    fn undone_revisions_stay_undone_after_a_failed_start() {
        let database = Database::new();
        let (mut follower, _followers, hub) = database.start(&Request::default()).unwrap();
        let application = Connection::open(&database.path).unwrap();
        let insert = "INSERT INTO t VALUES(NULL), (NULL);";
        application.execute_batch(insert).unwrap();
        follower.step(true).unwrap();
        let undone = WatchOptions::new().after(hub.bookmark());
        database.undo_log();
        application.execute_batch(&insert.repeat(2)).unwrap();
        let failing = Request {
            unwatch: vec!["t".to_owned()],
            ..Request::default()
        };
        assert!(database.start(&failing).is_err());
        assert!(follower.step(true).is_err());
        let (_follower, _followers, hub) = database.start(&Request::default()).unwrap();
        assert!(hub.watch_with("t/1", undone).is_err());
    }

    #[test]
    fn undone_revisions_stay_undone_after_a_second_restore() {
        // A rebuilt log makes the ends forget the old epochs.
        for between in ["", "DROP TABLE kvwatch_state"] {
            let database = Database::new();
            let write = |sql: &str| Connection::open(&database.path)?.execute_batch(sql);
            let start = || database.start(&Request::default()).unwrap();
            let insert = "INSERT INTO t VALUES(NULL), (NULL);";
            write(insert).unwrap();
            let undone = WatchOptions::new().after(start().2.bookmark());
            database.undo_log();
            write(&insert.repeat(2)).unwrap();
            let backup = std::fs::read(&database.path).unwrap();
            start();
            write(between).unwrap();
            start();
            std::fs::write(&database.path, backup).unwrap();
            let (_follower, _followers, hub) = start();
            assert!(hub.watch_with("t/1", undone).is_err(), "{between}");
        }
    }

    #[test]
    fn a_restored_floor_revives_no_bookmark() {
        for between in ["a start", "new ends", "a poll"] {
            let database = Database::new();
            let connect = || Connection::open(&database.path).unwrap();
            let write = |sql: &str| connect().execute_batch(sql).unwrap();
            let store =
                |name, hub: &Hub| SqlitePositions::store_in(&connect(), name, hub.bookmark());
            let start = || database.start(&Request::default()).unwrap();
            let insert = "INSERT INTO t VALUES(NULL), (NULL);";
            let mut running = start();
            let stored = WatchOptions::new().after(running.2.bookmark());
            store("a", &running.2).unwrap();
            write(insert);
            running.0.step(true).unwrap();
            let undone = WatchOptions::new().after(running.2.bookmark());
            database.undo_log();
            write(&insert.repeat(2));
            let backup = std::fs::read(&database.path).unwrap();
            write("DELETE FROM kvwatch_log");
            if between == "a poll" {
                running.0.step(true).unwrap();
            }
            drop(running);
            store("b", &start().2).unwrap();
            if between == "new ends" {
                std::fs::remove_file(file::beside(&database.path, "-kvwatch-ends")).unwrap();
                start();
            }
            std::fs::write(&database.path, backup).unwrap();
            let (_follower, _followers, hub) = start();
            assert!(hub.watch_with("t/1", undone).is_err(), "{between}");
            assert!(hub.watch_with("t/1", stored).is_ok(), "{between}");
        }
    }

    #[test]
    fn the_floor_of_a_rebuilt_log_revives_no_bookmark() {
        let database = Database::new();
        let undone = Bookmark {
            epoch: database.epoch_of_a_start(),
            revision: 1,
        };
        let application = Connection::open(&database.path).unwrap();
        application.execute_batch("DROP TABLE kvwatch_log").unwrap();
        let (_follower, _followers, hub) = database.start(&Request::default()).unwrap();
        let after = WatchOptions::new().after(undone);
        assert!(hub.watch_with("t/1", after).is_err());
    }

    #[test]
    fn no_position_vouches_for_a_log_that_was_lost() {
        for (stored, damage) in [(0, "DELETE FROM"), (2, "DELETE FROM"), (1, "DROP TABLE")] {
            let database = Database::new();
            let (epoch, revision) = (database.epoch_of_a_start(), stored);
            let position = Bookmark { epoch, revision };
            let application = Connection::open(&database.path).unwrap();
            let insert = "INSERT INTO t VALUES(NULL), (NULL), (NULL)";
            SqlitePositions::store_in(&application, "a", position).unwrap();
            let lose = format!(
                "UPDATE kvwatch_positions SET revision = {stored}; {insert}; {damage} kvwatch_log"
            );
            application.execute_batch(&lose).unwrap();
            // It fails if the log is dropped.
            _ = application.execute_batch(insert);
            let (_follower, _followers, hub) = database.start(&Request::default()).unwrap();
            let after = WatchOptions::new().after(position);
            assert!(hub.watch_with("t/1", after).is_err(), "{stored}");
        }
    }
}
