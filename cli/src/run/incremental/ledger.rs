//! The SQLite file of `--incremental`, with each key that the command may have.
//!
//! | entry | the command has |
//! | --- | --- |
//! | none | no row with this key |
//! | a hash | the row with this hash |
//! | unknown | any row, or none |
//!
//! [`Ledger::mark`] makes keys unknown before the command sees them, and [`Ledger::confirm`] gives them their hashes
//! after its success. Both are synced transactions, so the table above holds after a crash at any point.
//!
//! SQLite does not notice damage within a page, so the header has a checksum of all entries. Only
//! [`Ledger::differing_keys`] draws conclusions from entries, and it verifies that checksum.

use std::fs;
use std::hash::Hasher as _;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kvwatch::mirror::View;
use rusqlite::types::FromSqlError;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension as _};
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use siphasher::sip128::{Hasher128 as _, SipHasher24};

use crate::run::input::create_private;
use crate::run::planner::Edit;

/// The `application_id` and the `user_version` of the file.
const APPLICATION: i32 = i32::from_be_bytes(*b"kvwl");
const FORMAT: i32 = 1;

/// A write-ahead log would make one change pay for the checkpoint of many, and would be part of each backup.
const SETTINGS: &str = "
    PRAGMA journal_mode = TRUNCATE;
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;
    PRAGMA cell_size_check = ON;";

const TABLES: &str = "
    CREATE TABLE header(json TEXT NOT NULL, checksum BLOB NOT NULL);
    CREATE TABLE entries(key BLOB PRIMARY KEY, hash BLOB NOT NULL) WITHOUT ROWID;
    INSERT INTO header VALUES('', x'');";

/// The stored hash of an unknown row.
const UNKNOWN: &[u8] = &[];

#[derive(Debug, thiserror::Error)]
pub(super) enum LedgerError {
    #[error("another `kvwatch run` uses this file: stop it, or name a new --position")]
    InUse,
    #[error(
        "the file has format {0}, which needs a later release of kvwatch: upgrade, or delete it to get a reset"
    )]
    LaterFormat(i32),
    #[error("the file is damaged")]
    Damaged,
    #[error("{0}: check its permissions, or free some space on its disk")]
    Io(#[from] io::Error),
}

impl From<rusqlite::Error> for LedgerError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy) => Self::InUse,
            Some(
                ErrorCode::DiskFull
                | ErrorCode::SystemIoFailure
                | ErrorCode::CannotOpen
                | ErrorCode::PermissionDenied
                | ErrorCode::OutOfMemory,
            ) => Self::Io(io::Error::other(error)),
            // The statements are fixed, so they fail in other ways only on a file that is not as it was left.
            _ => Self::Damaged,
        }
    }
}

impl From<FromSqlError> for LedgerError {
    fn from(_: FromSqlError) -> Self {
        Self::Damaged
    }
}

/// How far the first state has come.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    /// No run with the `reset` has succeeded. No entry has a hash, because that line may erase all rows.
    Reset,
    /// No run with the `ready` has succeeded.
    Loading,
    Ready,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Header {
    pub(super) phase: Phase,
    /// The most rows in the next run.
    pub(super) max_rows: usize,
    /// The stamps that the position file may have. There are two while a crash could separate the two writes.
    pub(super) stamps: Vec<String>,
    hasher: RowHasher,
    /// The exclusive or of each [`entry_checksum`].
    checksum: u64,
}

/// The key of SipHash-2-4. It is random and secret, so nobody who writes rows can choose two with one hash.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct RowHasher([u8; 16]);

impl RowHasher {
    /// `has_rows` counts, because it changes the line of a value.
    fn hash(self, value: &[u8], has_rows: bool) -> [u8; 16] {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(value);
        hasher.write(&[u8::from(has_rows)]);
        hasher.finish128().as_bytes()
    }

    pub(super) fn update(self, key: Bytes, value: Option<&[u8]>, has_rows: bool) -> Update {
        let hash = value.map(|value| self.hash(value, has_rows));
        Update { key, hash }
    }
}

/// The effect of one line.
#[derive(Clone)]
pub(super) struct Update {
    pub(super) key: Bytes,
    /// `None` for a deletion.
    hash: Option<[u8; 16]>,
}

impl Update {
    pub(super) fn is_delete(&self) -> bool {
        self.hash.is_none()
    }

    #[cfg(test)]
    pub(super) fn for_test(key: Bytes, is_delete: bool) -> Self {
        let hash = (!is_delete).then_some([0; 16]);
        Self { key, hash }
    }
}

/// An open ledger, which no other process can use.
pub(super) struct Ledger {
    connection: Connection,
    pub(super) hasher: RowHasher,
}

impl Ledger {
    /// Returns `None` if the file is missing.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, LedgerError> {
        if !path.try_exists()? {
            return Ok(None);
        }
        let connection = connect(path)?;
        let number = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i32>(0));
        match (number("application_id")?, number("user_version")?) {
            (APPLICATION, FORMAT) => {}
            (APPLICATION, later) if later > FORMAT => return Err(LedgerError::LaterFormat(later)),
            _ => return Err(LedgerError::Damaged),
        }
        connection.execute_batch(SETTINGS)?;
        let hasher = read_header(&connection)?.hasher;
        Ok(Some(Self { connection, hasher }))
    }

    /// Replaces the file by an empty ledger. On Windows, the old one must be closed.
    pub(super) fn create(path: &Path, max_rows: usize) -> Result<Self, LedgerError> {
        let mut journal = path.as_os_str().to_owned();
        journal.push("-journal");
        for old in [path, Path::new(&journal)] {
            match fs::remove_file(old) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        // SQLite would let other users read the keys and the secret.
        drop(create_private(path)?.keep().map_err(io::Error::from)?);
        let hasher = RowHasher(random()?);
        let header = Header {
            phase: Phase::Reset,
            max_rows,
            stamps: Vec::new(),
            hasher,
            checksum: 0,
        };
        let mut connection = connect(path)?;
        connection.execute_batch(SETTINGS)?;
        let transaction = connection.transaction()?;
        transaction.pragma_update(None, "application_id", APPLICATION)?;
        transaction.pragma_update(None, "user_version", FORMAT)?;
        transaction.execute_batch(TABLES)?;
        write_header(&transaction, &header)?;
        transaction.commit()?;
        Ok(Self { connection, hasher })
    }

    /// Reads the header. A copy in memory could be wrong after a commit that has reported an error.
    pub(super) fn header(&self) -> Result<Header, LedgerError> {
        read_header(&self.connection)
    }

    /// Returns the keys for which the command may have something else than the view, in order.
    pub(super) fn differing_keys(
        &self,
        view: &View,
        has_rows: bool,
    ) -> Result<Vec<(Bytes, Edit)>, LedgerError> {
        let mut statement = self
            .connection
            .prepare("SELECT key, hash FROM entries ORDER BY key")?;
        let mut entries = statement.query([])?;
        let mut rows = view.iter().peekable();
        let mut differing = Vec::new();
        let mut checksum = 0;
        let mut previous: Option<Vec<u8>> = None;
        while let Some(entry) = entries.next()? {
            let key = entry.get_ref(0)?.as_blob()?;
            let hash = entry.get_ref(1)?.as_blob()?;
            // The checksum ignores the order, on which the merge relies.
            if previous.as_deref() >= Some(key) {
                return Err(LedgerError::Damaged);
            }
            key.clone_into(previous.get_or_insert_default());
            checksum ^= entry_checksum(key, hash);
            while let Some((added, _)) = rows.next_if(|(next, _)| next[..] < *key) {
                differing.push((added.clone(), Edit::Insert));
            }
            match rows.next_if(|(next, _)| next[..] == *key) {
                Some((_, value)) if self.hasher.hash(value, has_rows) == hash => {}
                Some((changed, _)) => differing.push((changed.clone(), Edit::Replace)),
                None => differing.push((Bytes::copy_from_slice(key), Edit::Delete)),
            }
        }
        if checksum != self.header()?.checksum {
            return Err(LedgerError::Damaged);
        }
        differing.extend(rows.map(|(added, _)| (added.clone(), Edit::Insert)));
        Ok(differing)
    }

    /// Makes the keys unknown. Returns a new stamp, which must replace `stamp` in the position file before the run.
    pub(super) fn mark(
        &mut self,
        updates: &[Update],
        stamp: Option<&str>,
        max_rows: usize,
    ) -> Result<String, LedgerError> {
        let next = format!("{:032x}", u128::from_le_bytes(random()?));
        let transaction = self.connection.transaction()?;
        let mut header = read_header(&transaction)?;
        let entries = updates
            .iter()
            .map(|update| (&update.key[..], Some(UNKNOWN)));
        write_entries(&transaction, &mut header, entries)?;
        header.stamps = stamp
            .into_iter()
            .chain([&*next])
            .map(str::to_owned)
            .collect();
        header.max_rows = max_rows;
        write_header(&transaction, &header)?;
        transaction.commit()?;
        Ok(next)
    }

    /// Notes that the command has handled the updates of the last [`mark`](Self::mark), and has reached this phase.
    pub(super) fn confirm(
        &mut self,
        updates: &[Update],
        phase: Phase,
        max_rows: usize,
    ) -> Result<(), LedgerError> {
        let transaction = self.connection.transaction()?;
        let mut header = read_header(&transaction)?;
        if phase != Phase::Reset {
            let entries = updates
                .iter()
                .map(|Update { key, hash }| (&key[..], hash.as_ref().map(|hash| &hash[..])));
            write_entries(&transaction, &mut header, entries)?;
        }
        header.stamps = header.stamps.pop().into_iter().collect();
        header.phase = phase;
        header.max_rows = max_rows;
        write_header(&transaction, &header)?;
        Ok(transaction.commit()?)
    }
}

/// Opens the file, and locks it until the connection closes.
fn connect(path: &Path) -> Result<Connection, LedgerError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    // SQLite takes a relative path that starts with `file:` for a URI.
    let connection = Connection::open_with_flags(std::path::absolute(path)?, flags)?;
    connection.busy_timeout(Duration::ZERO)?;
    connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; ROLLBACK")?;
    Ok(connection)
}

fn read_header(connection: &Connection) -> Result<Header, LedgerError> {
    let mut select = connection.prepare_cached("SELECT json, checksum FROM header")?;
    let (json, checksum): (String, [u8; 8]) = select.query_row([], |row| row.try_into())?;
    if checksum != header_checksum(&json) {
        return Err(LedgerError::Damaged);
    }
    serde_json::from_str(&json).map_err(|_| LedgerError::Damaged)
}

fn write_header(connection: &Connection, header: &Header) -> Result<(), LedgerError> {
    let json = serde_json::to_string(header).map_err(io::Error::from)?;
    let mut update = connection.prepare_cached("UPDATE header SET json = ?, checksum = ?")?;
    update.execute((&json, header_checksum(&json)))?;
    Ok(())
}

/// Stores the hash of each key, or removes its entry, and keeps the header's checksum in step.
fn write_entries<'a>(
    connection: &Connection,
    header: &mut Header,
    entries: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> Result<(), LedgerError> {
    let mut select = connection.prepare_cached("SELECT hash FROM entries WHERE key = ?")?;
    let mut replace = connection.prepare_cached("REPLACE INTO entries VALUES(?, ?)")?;
    let mut delete = connection.prepare_cached("DELETE FROM entries WHERE key = ?")?;
    for (key, hash) in entries {
        let old: Option<Vec<u8>> = select.query_row([key], |row| row.get(0)).optional()?;
        if let Some(old) = old {
            header.checksum ^= entry_checksum(key, &old);
        }
        if let Some(hash) = hash {
            header.checksum ^= entry_checksum(key, hash);
            replace.execute([key, hash])?;
        } else {
            delete.execute([key])?;
        }
    }
    Ok(())
}

fn header_checksum(json: &str) -> [u8; 8] {
    SipHasher13::new().hash(json.as_bytes()).to_le_bytes()
}

fn entry_checksum(key: &[u8], hash: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(hash.len() as u64, 0);
    hasher.write(hash);
    hasher.write(key);
    hasher.finish()
}

fn random() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second test vector of SipHash-2-4 with 128 bits: the key 0 to 15, and the message 0.
    #[test]
    fn hashes_rows_as_format_1_does() {
        let hasher = RowHasher(std::array::from_fn(|index| index as u8));
        let expected: u128 = 0xda87_c1d8_6b99_af44_3476_5911_9b22_fc45;
        assert_eq!(hasher.hash(b"", false), expected.to_be_bytes());
    }
}
