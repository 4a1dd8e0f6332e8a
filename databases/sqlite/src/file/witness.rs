//! Proof that nobody has committed to a database between two transactions, with no connection open in between.
//!
//! `PRAGMA data_version` needs an open connection. With a WAL, that would keep a migration from taking an exclusive lock
//! or leaving WAL mode, and would leave the old WAL beside a replaced file. The header's change counter does not count the
//! commits to a WAL. The proof therefore rests on the files:
//!
//! | event | trace |
//! | --- | --- |
//! | a commit with a rollback journal, or another journal mode | the database is written |
//! | a commit to the WAL | the WAL is written, and is not empty |
//! | the WAL is then emptied or removed | a checkpoint has written the database first |
//! | the database is replaced, even by a copy with its times | another inode, or another `ctime` |
//!
//! A write within the same tick of the file system's clock could leave the same times. The witness keeps the write lock
//! until that clock has advanced. A write without a commit only costs the proof.
//!
//! Some file systems stamp writes late, and so may a mapped file. The content of the WAL and SQLite's
//! [counters](super::version) must therefore be equal too.

use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use rusqlite::Connection;

use crate::error::Doing as _;
use crate::file::connection::{checkpoint, data_version};
use crate::file::paths::{beside, has_wal};
use crate::file::version::{Version, change_time};
use crate::file::write::in_transaction;

/// How long readers may hold up the checkpoint.
const FOR_READERS: Duration = Duration::from_secs(1);
/// How long writers wait for the clock. A file system with a coarser one gives no proof.
const FOR_TICK: Duration = Duration::from_millis(50);
/// Writers wait while the WAL is hashed, so a larger one gives no proof.
const MAX_BYTES: u64 = 1 << 30;
const POLL: Duration = Duration::from_millis(1);

/// The files of a database right after a commit.
#[derive(Debug)]
pub(crate) struct Witness {
    files: Version,
    changed: SystemTime,
    /// `None` if the WAL is empty or missing.
    wal_hash: Option<u64>,
    /// Whether the database had all commits of the WAL, so that the last connection may remove it.
    is_checkpointed: bool,
}

impl Witness {
    /// Observes the files after the last commit of `writer`, whose transaction has read this [`data_version`]. `clock` is
    /// an empty file beside the database. Returns `None` if others have committed since, or no proof is possible.
    pub(crate) fn after_commit(
        writer: &Connection,
        version: i64,
        path: &Path,
        clock: &File,
    ) -> Option<Self> {
        // A later checkpoint of this commit would look like another commit. If a reader blocks this checkpoint for too
        // long, and another one runs during the migration, followers get a lag although nobody has committed.
        let is_copied = || checkpoint(writer, "PASSIVE") == Ok(true);
        let is_checkpointed = !has_wal(writer) || wait_for(FOR_READERS, is_copied);
        let observe = || {
            let files = Version::read(path).ok()?;
            let changed = change_time(path).ok()?;
            let last_write = files.stamp.last_write()?.max(changed);
            let has_ticked = || read_clock(clock).is_ok_and(|now| now > last_write);
            wait_for(FOR_TICK, has_ticked).then_some(Self {
                wal_hash: hash_wal(&files.stamp.path).ok()?,
                files,
                changed,
                is_checkpointed,
            })
        };
        let observed = in_transaction(writer, |writer| {
            let is_last = data_version(writer).doing("check for commits")? == version;
            Ok(is_last.then(observe).flatten())
        });
        observed.ok().flatten()
    }

    /// Whether nobody has committed since. The result stays true only while the caller holds the write lock.
    pub(crate) fn is_untouched(&self, path: &Path) -> bool {
        let Ok(now) = Version::read(path) else {
            return false;
        };
        let has_same_wal = match hash_wal(&now.stamp.path) {
            // Readers create and remove an empty WAL.
            Ok(None) if self.is_checkpointed => {
                [0, self.files.wal_commits()].contains(&now.wal_commits())
            }
            Ok(wal_hash) => now.stamp == self.files.stamp && wal_hash == self.wal_hash,
            Err(_) => false,
        };
        // The database comes last, because a checkpoint writes it before it empties the WAL.
        has_same_wal
            && now.has_database_of(&self.files)
            && change_time(path).is_ok_and(|changed| changed == self.changed)
    }
}

fn hash(mut file: &File) -> io::Result<u64> {
    if file.metadata()?.len() > MAX_BYTES {
        return Err(ErrorKind::FileTooLarge.into());
    }
    let mut hasher = DefaultHasher::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finish()),
            length => hasher.write(&buffer[..length]),
        }
    }
}

/// SQLite holds no lock on the WAL itself, so it may be opened and closed.
fn hash_wal(database: &Path) -> io::Result<Option<u64>> {
    match File::open(beside(database, "-wal")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(wal) if wal.metadata()?.len() == 0 => Ok(None),
        wal => hash(&wal?).map(Some),
    }
}

fn wait_for(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > limit {
            return false;
        }
        thread::sleep(POLL);
    }
    true
}

/// The time that the file system gives to a write now.
fn read_clock(empty: &File) -> io::Result<SystemTime> {
    empty.set_len(1)?;
    empty.set_len(0)?;
    empty.metadata()?.modified()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    /// Runs `test` with a writer that has committed, and a function that takes the witness of that commit.
    fn in_each_mode(test: impl Fn(&Path, &dyn Fn() -> Option<Witness>)) {
        for mode in ["DELETE", "PERSIST", "WAL"] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("app.db");
            let clock = File::create(directory.path().join("clock")).unwrap();
            let writer = Connection::open(&path).unwrap();
            let create =
                format!("PRAGMA journal_mode = {mode}; CREATE TABLE t(v); INSERT INTO t VALUES(0)");
            writer.execute_batch(&create).unwrap();
            let version = data_version(&writer).unwrap();
            test(&path, &|| {
                Witness::after_commit(&writer, version, &path, &clock)
            });
        }
    }

    #[test]
    fn a_commit_before_the_observation_leaves_no_witness() {
        in_each_mode(|path, observe| {
            let other = Connection::open(path).unwrap();
            other.execute_batch("UPDATE t SET v = 1").unwrap();
            assert!(observe().is_none());
        });
    }

    #[test]
    fn witness_notices_a_commit_right_after_it() {
        in_each_mode(|path, observe| {
            let other = Connection::open(path).unwrap();
            other.execute_batch("PRAGMA synchronous = OFF").unwrap();
            let witness = observe().unwrap();
            assert!(witness.is_untouched(path));
            other.execute_batch("UPDATE t SET v = 1").unwrap();
            assert!(!witness.is_untouched(path));
            checkpoint(&other, "TRUNCATE").unwrap();
            assert!(!witness.is_untouched(path));
        });
    }

    #[test]
    fn witness_notices_a_commit_that_is_not_stamped() {
        in_each_mode(|path, observe| {
            let mut witness = observe().unwrap();
            let other = Connection::open(path).unwrap();
            other.execute_batch("UPDATE t SET v = 1").unwrap();
            for _ in 0..2 {
                witness.files.stamp = Version::read(path).unwrap().stamp;
                witness.changed = change_time(path).unwrap();
                assert!(!witness.is_untouched(path));
                checkpoint(&other, "TRUNCATE").unwrap();
            }
        });
    }
}
