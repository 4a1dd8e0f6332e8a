//! The files of the input, in a watched table of redb.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, process};

use bytes::Bytes;
use kvwatch::{Builder, Event, Hub, Revision, Selector, WatchOptions};
use kvwatch_redb::redb::backends::FileBackend;
use kvwatch_redb::redb::{Database, Durability, ReadableTable, TableDefinition, TableError};
use kvwatch_redb::{Options, Retention, WatchedDatabase, revision, selector, watched_key};

use crate::AnyError;
use crate::input::Transaction;

/// Paths and the ids of their content.
pub(super) const FILES: TableDefinition<&[u8], &[u8]> = TableDefinition::new("files");
/// How far the input has been loaded. It is watched too, so that a transaction without changes has a revision.
const INPUT: TableDefinition<&str, &str> = TableDefinition::new("input");

pub(super) struct Store {
    database: WatchedDatabase,
    pub(super) hub: Hub,
}

/// A file that disappears when it is closed. The crate `tempfile` would add seconds to the first build.
fn temporary_file() -> Result<FileBackend, AnyError> {
    let (id, now) = (process::id(), UNIX_EPOCH.elapsed()?.as_nanos());
    let path = env::temp_dir().join(format!("kvwatch-quickstart-{id}-{now}"));
    let file = File::create_new(&path)?;
    fs::remove_file(path)?;
    Ok(FileBackend::new(file))
}

impl Store {
    /// Opens or creates the store in this directory, or else in a temporary file. `history` is the number of
    /// events that the engine keeps in memory.
    pub(super) fn open(directory: Option<&Path>, history: usize) -> Result<Self, AnyError> {
        let file = match directory {
            Some(directory) => {
                fs::create_dir_all(directory)?;
                Database::create(directory.join("quickstart.redb"))?
            }
            None => Database::builder().create_with_backend(temporary_file()?)?,
        };
        let options = Options::new()
            .retention(Retention::unlimited())
            .prev_values(true)
            .engine(Builder::new().history_events(history));
        let (database, hub) = WatchedDatabase::open(file, options)?;
        Ok(Self { database, hub })
    }

    /// Commits a transaction of the input. Watchers get it once it is on disk: at once if it is durable, and
    /// otherwise with the next one that is.
    pub(super) fn commit(&self, input: &Transaction, durable: bool) -> Result<Revision, AnyError> {
        let mut write = self.database.begin_write()?;
        if !durable {
            write.set_durability(Durability::None)?;
        }
        let mut files = write.open_watched_table(FILES)?;
        for change in &input.changes {
            match change.value() {
                Some(id) => _ = files.insert(&change.key()[..], &id[..])?,
                None => _ = files.remove(&change.key()[..])?,
            }
        }
        drop(files);
        let mut loaded = write.open_watched_table(INPUT)?;
        loaded.insert("position", &*input.position)?;
        drop(loaded);
        Ok(write.commit()?)
    }

    /// The last revision, and how far the input has been loaded with it, if at all.
    pub(super) fn last(&self) -> Result<(Revision, Option<String>), AnyError> {
        let read = self.database.begin_read()?;
        let position = match read.open_table(INPUT) {
            Ok(loaded) => loaded
                .get("position")?
                .map(|position| position.value().to_owned()),
            Err(TableError::TableDoesNotExist(_)) => None,
            Err(error) => return Err(error.into()),
        };
        Ok((revision(&read)?, position))
    }

    /// Everything that is in the store now, with its keys as watchers see them.
    pub(super) fn files(&self) -> Result<BTreeMap<Bytes, Bytes>, AnyError> {
        let files = self.database.begin_read()?.open_table(FILES)?;
        let rows = files.iter()?.map(|row| {
            let (path, id) = row?;
            let id = Bytes::copy_from_slice(id.value());
            Ok((watched_key(FILES, path.value()), id))
        });
        rows.collect()
    }

    /// Every event of a file since the first revision, from the change log.
    pub(super) fn events(&self) -> Result<Vec<Event>, AnyError> {
        let first = WatchOptions::new().start_revision(1).prev_value(true);
        let mut log = self.hub.watch_with(Selector::all(), first)?;
        let (last, files, mut events) = (self.last()?.0, selector(FILES), Vec::new());
        while log.bookmark().revision < last {
            let event = log.recv()?;
            if files.matches(event.key()) {
                events.push(event);
            }
        }
        Ok(events)
    }

    /// Watchers receive what was committed, and then their end.
    pub(super) fn shut_down(&self) -> Result<(), AnyError> {
        Ok(self.database.shutdown(Duration::from_secs(60))?)
    }
}
