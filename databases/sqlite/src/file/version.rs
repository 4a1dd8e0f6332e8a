//! The version of a database, from SQLite's own counters. It needs no connection and no lock.
//!
//! | the database has | a commit changes |
//! | --- | --- |
//! | a rollback journal | the change counter in its header. In exclusive mode only the first does, but reads then fail |
//! | an open WAL | the index header in `-shm`, just as the commit becomes visible |
//! | a WAL in exclusive mode | the size or the time of the WAL, and reads then fail |
//! | WAL mode, but no `-wal` | the time of the file, which is final because no writer has it open |
//!
//! The offsets are those of <https://sqlite.org/fileformat.html> and <https://sqlite.org/walformat.html>.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use crate::error::Error;
use crate::file::identity::Stamp;
use crate::file::paths::beside;
use crate::file::{headers, wal};

/// This byte of the database is 2 in WAL mode.
const READ_VERSION: usize = 19;
/// The fields `iChange`, `isInit` and `mxFrame` of the index header.
const COMMITS: usize = 8;
const IS_INITIALIZED: usize = 12;
const FRAMES: usize = 16;
/// Each process with a connection to the WAL locks this byte of `-shm`. SQLite calls it the dead-man switch.
const CONNECTED_LOCK: u64 = 128;

/// What it tells that a version has stayed the same since before a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The read has every commit.
    Counter,
    /// The same, unless the read began within one tick of the file's time.
    Time,
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) stamp: Stamp,
    /// A copy over the database may have its size, its time and its header. Unlike the WAL's, no reader changes this time.
    changed: Option<SystemTime>,
    header: Option<[u8; 100]>,
    /// Both copies of the index header. A writer may be killed between them.
    index: Option<[u8; 96]>,
}

impl Version {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let stamp = Stamp::of(path)?;
        let shm = stamp.has_wal().then(|| beside(&stamp.path, "-shm"));
        let index = shm.and_then(|shm| headers::read(&shm).ok());
        Ok(Self {
            index: index.filter(|index| index[IS_INITIALIZED] != 0),
            header: headers::read(&stamp.path).ok(),
            changed: change_time(&stamp.path).ok(),
            stamp,
        })
    }

    /// The result holds unless SQLite recovers an [unindexed commit](Self::may_have_unindexed_commit).
    pub(crate) fn evidence(&self) -> Evidence {
        if self.stamp.has_wal() {
            return match self.index_field(FRAMES) {
                // A `-wal` has no readable `-shm`, as in exclusive mode. No counter shows its commits, so the reads must repeat.
                None => Evidence::Nothing,
                // Each first connection starts with this header, whatever was committed before.
                Some(0) => Evidence::Time,
                Some(_) => Evidence::Counter,
            };
        }
        match self.header.map(|header| header[READ_VERSION]) {
            Some(1) => Evidence::Counter,
            Some(2) => Evidence::Time,
            _ => Evidence::Nothing,
        }
    }

    /// Whether a connection that opens now may rebuild the index from the frames of the WAL.
    ///
    /// Only the first connection does so. Later ones trust an intact index, even if a writer has died. While another
    /// process has a connection, the driver can skip the search of the WAL, which costs a read per uncommitted page.
    pub(crate) fn may_recover(&self) -> bool {
        !self.stamp.is_wal_empty()
            && !headers::is_locked_by_another_process(
                &beside(&self.stamp.path, "-shm"),
                CONNECTED_LOCK,
            )
    }

    /// Searches the WAL for a commit that this version's index lacks.
    pub(crate) fn may_have_unindexed_commit(&self) -> bool {
        let wal = beside(&self.stamp.path, "-wal");
        self.index_field(FRAMES)
            .is_none_or(|frames| wal::may_commit_after(&wal, frames))
    }

    /// Whether the two are equal, apart from the empty WAL that any reader creates and removes.
    pub(crate) fn has_commits_of(&self, other: &Self) -> bool {
        let is_unused = |version: &Self| version.stamp.is_wal_empty() && version.wal_commits() == 0;
        // Without this time, a checkpoint into an open database may not show yet.
        let is_unchanged = self.changed.is_some() && self.changed == other.changed;
        self == other
            || is_unchanged && self.has_database_of(other) && is_unused(self) && is_unused(other)
    }

    /// Whether the two are known to differ at most in their WAL.
    pub(crate) fn has_database_of(&self, other: &Self) -> bool {
        self.stamp.has_database_of(&other.stamp)
            && self.header.is_some()
            && self.header == other.header
    }

    /// The commits to the WAL since the first of its connections has opened it.
    pub(crate) fn wal_commits(&self) -> u32 {
        self.index_field(COMMITS).unwrap_or(0)
    }

    fn index_field(&self, offset: usize) -> Option<u32> {
        let bytes = self.index.as_ref()?[offset..].first_chunk()?;
        Some(u32::from_ne_bytes(*bytes))
    }
}

/// The time of a file's last change. Unlike its modification time, no program can set it.
#[cfg(unix)]
pub(crate) fn change_time(path: &Path) -> io::Result<SystemTime> {
    use std::os::unix::fs::MetadataExt as _;
    use std::time::Duration;

    let file = path.metadata()?;
    let seconds = Duration::from_secs(file.ctime().unsigned_abs());
    Ok(SystemTime::UNIX_EPOCH + seconds + Duration::from_nanos(file.ctime_nsec().unsigned_abs()))
}

/// Windows stamps open files late, so their times prove nothing.
#[cfg(not(unix))]
pub(crate) fn change_time(_: &Path) -> io::Result<SystemTime> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;

    #[test]
    fn counters_show_commits_without_file_times() {
        for mode in ["DELETE", "TRUNCATE", "PERSIST", "MEMORY", "OFF", "WAL"] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("app.db");
            let writer = Connection::open(&path).unwrap();
            let create = format!("PRAGMA journal_mode = {mode}; CREATE TABLE t AS SELECT 0 v");
            writer.execute_batch(&create).unwrap();
            let before = Version::read(&path).unwrap();
            assert_eq!(before.evidence(), Evidence::Counter);
            writer.execute_batch("UPDATE t SET v = 1").unwrap();
            let mut after = Version::read(&path).unwrap();
            after.stamp = before.stamp.clone();
            after.changed = before.changed;
            assert_ne!(before, after, "{mode}");
        }
    }

    #[test]
    fn finds_a_whole_commit_beyond_the_index() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.db");
        let writer = Connection::open(&path).unwrap();
        let spill = "PRAGMA journal_mode = WAL; PRAGMA cache_size = 1; CREATE TABLE t(v);
            BEGIN; INSERT INTO t VALUES(randomblob(1000000))";
        writer.execute_batch(spill).unwrap();
        let unindexed = Version::read(&path).unwrap();
        assert!(!unindexed.may_have_unindexed_commit());
        writer.execute_batch("COMMIT").unwrap();
        assert!(unindexed.may_have_unindexed_commit());
        let wal = std::fs::File::options()
            .write(true)
            .open(beside(&path, "-wal"))
            .unwrap();
        wal.set_len(wal.metadata().unwrap().len() - 1).unwrap();
        assert!(!unindexed.may_have_unindexed_commit());
    }

    #[test]
    fn finds_the_first_commit_of_a_wal() {
        for page_bytes in [512, 65_536] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("app.db");
            let writer = Connection::open(&path).unwrap();
            let open = format!(
                "PRAGMA page_size = {page_bytes}; PRAGMA journal_mode = WAL; PRAGMA schema_version"
            );
            writer.execute_batch(&open).unwrap();
            let empty = Version::read(&path).unwrap();
            assert!(!empty.may_have_unindexed_commit());
            writer.execute_batch("CREATE TABLE t(v)").unwrap();
            assert!(empty.may_have_unindexed_commit());
        }
    }

    #[test]
    fn wal_without_an_index_proves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.db");
        let evidence = || Version::read(&path).unwrap().evidence();
        let writer = Connection::open(&path).unwrap();
        let create =
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; CREATE TABLE t(v)";
        writer.execute_batch(create).unwrap();
        assert_eq!(evidence(), Evidence::Nothing);
        drop(writer);
        assert_eq!(evidence(), Evidence::Time);
        let reader = Connection::open(&path).unwrap();
        reader.execute_batch("PRAGMA schema_version").unwrap();
        assert_eq!(evidence(), Evidence::Time);
    }
}
