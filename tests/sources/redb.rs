//! A watched redb file, which one process has alone or several share.

use std::path::PathBuf;
use std::task::{Context, Poll};
use std::time::Duration;

use fastrand::Rng;
use futures::StreamExt;
use kvwatch::{Bookmark, Change, Hub, Revision, Selector};
use kvwatch_redb::redb::{
    Builder, ConcurrencyMode, Database, Durability, ReadableTable, TableDefinition,
};
use kvwatch_redb::{TableEvent, TableWatcher, WatchedDatabase};
use tempfile::TempDir;

use crate::files;
use crate::options::{Options, pick};
use crate::replica::{self, Receiver, Update};
use crate::runner::note;
use crate::store::{Feature, MAIN, SECOND, State, Store, entry, row_key, row_value};

const TABLE: TableDefinition<&str, &str> = TableDefinition::new("t");
const WRONG_TYPES: TableDefinition<u64, u64> = TableDefinition::new("t");
const POLL: Duration = Duration::from_millis(5);

pub(crate) struct Redb<const IS_SHARED: bool> {
    processes: [Option<WatchedDatabase>; 2],
    directory: TempDir,
    mode: ConcurrencyMode,
    /// The backup of a file that is not shared.
    copy: Option<TempDir>,
    /// The backup of a shared file.
    savepoint: u64,
    is_restored: bool,
    /// Whether the second process has lost its history to a restore, and so commits no more.
    is_second_reset: bool,
    rng: Rng,
}

impl<const IS_SHARED: bool> Redb<IS_SHARED> {
    fn path(&self) -> PathBuf {
        self.directory.path().join("app.redb")
    }

    fn builder(&self) -> Builder {
        let mut builder = Builder::new();
        builder.set_concurrency_mode(self.mode);
        builder
    }

    fn open(&self) -> Database {
        self.builder().create(self.path()).unwrap()
    }

    fn process(&self, process: usize) -> &WatchedDatabase {
        self.processes[process].as_ref().expect("it runs")
    }

    fn has_two_writers(&self) -> bool {
        matches!(self.mode, ConcurrencyMode::MultiWriter)
    }

    /// Any process that can write.
    fn any_writer(&mut self) -> &WatchedDatabase {
        let is_second = self.rng.bool() && self.has_two_writers() && !self.is_second_reset;
        let second = self.processes[SECOND].as_ref().filter(|_| is_second);
        second.unwrap_or_else(|| self.process(MAIN))
    }
}

impl<const IS_SHARED: bool> Store for Redb<IS_SHARED> {
    const FEATURES: &[Feature] = &[
        Feature::Kill,
        Feature::Backups,
        if IS_SHARED {
            Feature::LiveRestore
        } else {
            Feature::LiveBackup
        },
        Feature::Trim,
        Feature::KeysOnly,
        Feature::Retention,
        Feature::Lineage,
        Feature::Sequences,
        if IS_SHARED {
            Feature::SecondFollower
        } else {
            Feature::DeferredCommits
        },
    ];

    fn create(mut rng: Rng) -> Self {
        let shared = [ConcurrencyMode::SingleWriter, ConcurrencyMode::MultiWriter];
        let mode = if IS_SHARED {
            pick(&mut rng, shared)
        } else {
            ConcurrencyMode::ExclusiveWriter
        };
        note(format_args!("{mode:?}"));
        let redb = Self {
            processes: [None, None],
            directory: files::directory(),
            mode,
            copy: None,
            savepoint: 0,
            is_restored: false,
            is_second_reset: false,
            rng,
        };
        // The table is older than its watching.
        let database = redb.open();
        let write = database.begin_write().unwrap();
        write.open_table(TABLE).unwrap();
        write.commit().unwrap();
        redb
    }

    fn start(&mut self, process: usize, options: &Options, _: &[Bookmark]) -> Hub {
        self.is_second_reset &= process == MAIN;
        let mut options = options.log();
        if IS_SHARED {
            options = options
                .shared(POLL)
                .restored(std::mem::take(&mut self.is_restored));
        }
        let opened = if process == MAIN || self.has_two_writers() {
            WatchedDatabase::open(self.open(), options)
        } else {
            WatchedDatabase::follow(self.builder().open_read_only(self.path()).unwrap(), options)
        };
        let (database, hub) = opened.unwrap();
        self.processes[process] = Some(database);
        hub
    }

    fn stop(&mut self, process: usize) {
        let database = self.processes[process].take().expect("it runs");
        if self.rng.bool() {
            note(format_args!("  into_database"));
            drop(database.into_database());
        }
    }

    fn commit(&mut self, changes: &[Change], is_durable: bool) {
        let is_two_phase = self.rng.u8(..4) == 0;
        let mut write = self.any_writer().begin_write().unwrap();
        if !is_durable {
            write.set_durability(Durability::None).unwrap();
        } else if is_two_phase {
            write.set_two_phase_commit(true);
        }
        let mut table = write
            .open_watched_table(TABLE)
            .expect("the table can be written");
        for change in changes {
            match row_value(change) {
                Some(value) => table.insert(row_key(change), value).unwrap(),
                None => table.remove(row_key(change)).unwrap(),
            };
        }
        drop(table);
        let revision = write.commit().unwrap();
        assert_eq!(revision, self.revision());
    }

    fn fail(&mut self) {
        let way = self.rng.u8(..3);
        note(format_args!("  way {way}"));
        let write = self.any_writer().begin_write().unwrap();
        let mut table = match way {
            0 => {
                write.open_watched_table(WRONG_TYPES).unwrap_err();
                write.commit().unwrap();
                return;
            }
            _ => write
                .open_watched_table(TABLE)
                .expect("the table can be written"),
        };
        if way == 1 {
            table.insert("k0", "aborted").unwrap();
            return;
        }
        table.remove("absent").unwrap();
        drop(table);
        write.open_table(TABLE).unwrap_err();
        write.record(Change::put("t/k0", "refused")).unwrap_err();
        write.commit().unwrap();
    }

    fn revision(&mut self) -> Revision {
        kvwatch_redb::revision(&self.process(MAIN).begin_read().unwrap()).unwrap()
    }

    fn read_all(&mut self) -> State {
        let read = self.process(MAIN).begin_read().unwrap();
        let table = read.open_table(TABLE).unwrap();
        let rows = table.iter().unwrap().map(Result::unwrap);
        rows.map(|(key, value)| entry(key.value(), value.value()))
            .collect()
    }

    fn mirror(&mut self, process: usize, _: Selector) -> Box<dyn Receiver> {
        if process == SECOND && !self.has_two_writers() {
            // A follower cannot mirror a table that the writer does not watch.
            let write = self.process(MAIN).begin_write().unwrap();
            write
                .open_watched_table(TABLE)
                .expect("the table can be written");
            write.commit().unwrap();
        }
        let mirror = self.process(process).mirror(TABLE);
        replica::from_mirror(mirror.expect("the table can be mirrored").1)
    }

    fn typed(&mut self, process: usize, after: Option<Bookmark>) -> Option<Box<dyn Receiver>> {
        let watcher = match after {
            Some(bookmark) => self.process(process).watch_table_after(TABLE, bookmark),
            None => self.process(process).watch_table(TABLE),
        };
        Some(Box::new(watcher.expect("the table can be watched")))
    }

    fn settle(&mut self) {
        if let (Some(database), false) = (&self.processes[MAIN], IS_SHARED) {
            database.begin_write().unwrap().commit().unwrap();
        }
    }

    fn kill(&mut self) {
        let image = files::crash_image(self.directory.path());
        self.processes = [None, None];
        self.directory = image;
    }

    fn back_up(&mut self) {
        if !IS_SHARED {
            self.copy = Some(files::crash_image(self.directory.path()));
            return;
        }
        let database = self.open();
        let write = database.begin_write().unwrap();
        self.savepoint = write.persistent_savepoint().unwrap();
        write.commit().unwrap();
    }

    fn restore(&mut self) {
        if !IS_SHARED {
            self.directory = files::crash_image(self.copy.as_ref().expect("there is one").path());
            return;
        }
        let database = self.open();
        let mut write = database.begin_write().unwrap();
        let savepoint = write.get_persistent_savepoint(self.savepoint).unwrap();
        write.restore_savepoint(&savepoint).unwrap();
        write.commit().unwrap();
        (self.is_restored, self.is_second_reset) = (true, true);
    }

    fn trim(&mut self) {
        self.any_writer().remove_old().unwrap();
    }
}

impl Receiver for TableWatcher<&'static str, &'static str> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Update>> {
        let update = |event| match event {
            Ok(TableEvent::<&str, &str>::Content(rows)) => {
                let rows = rows
                    .iter()
                    .map(|(key, value)| entry(key.value(), value.value()));
                Update::Content(rows.collect())
            }
            Ok(TableEvent::Put(key, value)) => {
                let (key, value) = entry(key.value(), value.value());
                Update::Change(Change::put(key, value))
            }
            Ok(TableEvent::Removed(key)) => {
                Update::Change(Change::delete(entry(key.value(), "").0))
            }
            Err(error) => Update::error(error),
        };
        self.poll_next_unpin(cx).map(|event| event.map(update))
    }

    fn bookmark(&self) -> Option<Bookmark> {
        Some(TableWatcher::bookmark(self))
    }
}
