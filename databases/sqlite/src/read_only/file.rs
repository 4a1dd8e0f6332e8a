//! Access to a database that leaves no trace: no write, no side file, and no lock or descriptor between reads.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::error::{Doing as _, Error};
use crate::file::Identity;

/// Reads without a lock that writers may spoil, before a read takes one.
const UNLOCKED_READS: usize = 3;

/// What the file system says about a database and its WAL. Commits change it.
///
/// It comes from `stat` alone: closing a descriptor of the file would drop the POSIX locks of the whole process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// Without symbolic links, as SQLite keeps the WAL beside their target.
    path: PathBuf,
    identity: Option<Identity>,
    database: Written,
    wal: Option<Written>,
}

/// The length of a file, and the time of its last write.
type Written = (u64, Option<SystemTime>);

impl Stamp {
    pub(super) fn of(path: &Path) -> Result<Self, Error> {
        let written = |path: &Path| fs::metadata(path).map(|it| (it.len(), it.modified().ok()));
        let stamp = || -> io::Result<Self> {
            let path = fs::canonicalize(path)?;
            let mut wal = path.clone().into_os_string();
            wal.push("-wal");
            Ok(Self {
                identity: Identity::of(&path),
                database: written(&path)?,
                wal: written(wal.as_ref()).ok(),
                path,
            })
        };
        stamp().map_err(|source| {
            let path = path.to_owned();
            Error::File { path, source }
        })
    }

    pub(super) fn has_wal(&self) -> bool {
        self.wal.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.database.0 == 0
    }
}

/// Calls `read` in a read transaction, maybe more than once. Waits for a writer's lock for `patience` at most.
pub(super) fn read<T>(
    path: &Path,
    patience: Duration,
    read: impl Fn(&Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    let read_with = |path: &Path, parameters| {
        read(&begin(path, parameters, patience).doing("read the database")?)
    };
    let mut stamp = Stamp::of(path)?;
    for _ in 0..UNLOCKED_READS {
        if stamp.has_wal() || !is_in_wal_mode(&stamp.path) {
            break;
        }
        // Nobody has the database open. An ordinary read would create the side files, and leave them behind with
        // this program as their owner.
        let result = read_with(&stamp.path, "&immutable=1");
        let before = std::mem::replace(&mut stamp, Stamp::of(path)?);
        if before == stamp {
            return result;
        }
    }
    read_with(&stamp.path, "")
}

/// SQLite refuses to open a database in WAL mode without locks, before it creates any file.
fn is_in_wal_mode(path: &Path) -> bool {
    let opened = begin(path, "&nolock=1", Duration::ZERO);
    opened.is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::CannotOpen))
}

/// Opens a connection, and begins a read transaction that ends with it.
fn begin(path: &Path, parameters: &str, patience: Duration) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_encoded_bytes() {
        write!(uri, "%{byte:02X}").expect("a string takes everything");
    }
    let connection = Connection::open_with_flags(format!("{uri}?mode=ro{parameters}"), flags)?;
    let patience = patience.as_millis();
    connection.execute_batch(&format!(
        "PRAGMA busy_timeout = {patience}; BEGIN; PRAGMA schema_version"
    ))?;
    Ok(connection)
}
