//! Replacing the data file with a smaller copy.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use kvwatch_etcd::StoreError;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::copy::{COMMIT_BYTES, copy_all};
use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::disk::space::{ROW_BYTES, disk_usage, require_space_for_copy};
use crate::store::disk::{COPY, DATA, Disk, is_full};
use crate::store::tables::io_error;
use crate::store::tables::row::Row;
use crate::store::writer::transaction::replay;
use crate::store::writer::{Recorded, Writer};

/// A bound of the bytes that pages take for each byte of their rows.
const PAGES_PER_ROWS: u64 = 3;

/// The versions after which the copy commits while it catches up, so that it can reuse the replaced pages.
const COMMIT_VERSIONS: usize = 2048;

/// The bytes of commits for which writes may wait.
const LAST_BYTES: usize = 64 * 1024;
/// How often the copy catches up before writes wait for it anyway.
const ROUNDS: usize = 20;

/// Replaces the data file of the store in `folder` with a copy that has no free space. `rows` is the
/// bytes of its rows, if they are known.
///
/// # Errors
/// If the disk has no room for a copy, if another call does the same, if `folder` no longer has the store, if the
/// data file is a symbolic link or has hard links, or if the copy cannot be made. The store then stays as it is.
pub(crate) fn defragment(
    disk: &impl Disk,
    folder: &Path,
    writer: &Mutex<Option<Writer>>,
    rows: Option<u64>,
) -> Result<(), StoreError> {
    require_replaceable(&*lock(writer)?, folder)?;
    // A sync that fails after the rename stops the store.
    disk.prepare_sync().map_err(StoreError::failed)?;
    let data = folder.join(DATA);
    let before = disk_usage(&data);
    // The copy is larger than its rows by an unknown share, so each step checks the space again.
    require_space_for_copy(disk, rows.unwrap_or(0))?;
    let step = PAGES_PER_ROWS * rows.unwrap_or(before).min(COMMIT_BYTES as u64);
    let state = lock(writer)?.begin_recording()?;
    // A panic on a damaged page must end the recording too.
    let replaced = catch(|| {
        let proceed = || {
            require_space_for_copy(disk, step)?;
            lock(writer)?.check_recording()
        };
        remove_copy(folder);
        let file = disk.open(COPY).map_err(StoreError::failed)?;
        let copy = DataFile::open(file, false)?;
        copy_all(&state, &copy, &proceed)?;
        drop(state);
        for _ in 0..ROUNDS {
            let recorded = lock(writer)?.take_recorded()?;
            apply(disk, &copy, &recorded)?;
            if recorded.bytes <= LAST_BYTES {
                break;
            }
        }
        replace(disk, folder, writer, copy)
    });
    if replaced.is_err() {
        if let Ok(mut writer) = lock(writer) {
            writer.end_recording();
        }
        remove_copy(folder);
    }
    // Another program can fill the disk between two checks.
    let waited = replaced.map_err(|error| match &error {
        StoreError::Failed(cause) if io_error(cause).is_some_and(is_full) => StoreError::Full,
        _ => error,
    })?;
    tracing::info!(
        before,
        after = disk_usage(&data),
        writes_waited = ?waited,
        "defragmented the data file"
    );
    Ok(())
}

/// Requires that a rename in `folder` replaces the data file of this writer, under all its names.
fn require_replaceable(writer: &Writer, folder: &Path) -> Result<(), StoreError> {
    writer.require_files_in(folder)?;
    let data = fs::symlink_metadata(folder.join(DATA)).map_err(StoreError::failed)?;
    if data.is_symlink() {
        return Err(StoreError::failed(format!(
            "{DATA} is a symbolic link, and defragmenting would move the store off its target: stop the \
             server, and put both files in one directory, which may be a link"
        )));
    }
    if data.nlink() > 1 {
        // The old file would be unlocked, and a server that opens it would overwrite a shared journal.
        return Err(StoreError::failed(format!(
            "{DATA} has another hard link, which defragmenting would leave out of date: remove the other \
             links to the files of the store, and back it up with `etcdctl snapshot save`"
        )));
    }
    Ok(())
}

/// Removes a copy that was not finished.
pub(crate) fn remove_copy(folder: &Path) {
    drop(fs::remove_file(folder.join(COPY)));
}

/// Has the copy take the place of the data file. Returns how long writes have waited.
fn replace(
    disk: &dyn Disk,
    folder: &Path,
    writer: &Mutex<Option<Writer>>,
    copy: DataFile,
) -> Result<std::time::Duration, StoreError> {
    let mut writer = lock(writer)?;
    let start = Instant::now();
    apply(disk, &copy, &writer.take_recorded()?)?;
    require_replaceable(&writer, folder)?;
    fs::rename(folder.join(COPY), folder.join(DATA)).map_err(StoreError::failed)?;
    // The journal must not start over before the name is durable.
    let synced = disk.sync_names().map_err(StoreError::failed);
    let old = writer.go_on_with(Arc::new(copy), synced)?;
    drop(writer);
    let waited = start.elapsed();
    // Closing it writes what it has in memory.
    drop(old);
    Ok(waited)
}

/// Runs commits again on the copy, and makes them durable.
fn apply(disk: &dyn Disk, copy: &DataFile, recorded: &Recorded) -> Result<(), StoreError> {
    let mut commits = recorded.commits.iter().peekable();
    let mut rows = Vec::new();
    let mut versions = 0;
    while let Some((number, next)) = commits.next() {
        rows.extend_from_slice(next);
        versions += Row::versions(next).count();
        if rows.len() >= COMMIT_BYTES || versions >= COMMIT_VERSIONS || commits.peek().is_none() {
            // Scattered versions split and replace pages, but at most those that the copy has.
            let replaced = ((versions * ROW_BYTES) as u64).min(2 * disk.length(COPY));
            require_space_for_copy(disk, PAGES_PER_ROWS * rows.len() as u64 + replaced)?;
            replay(copy.begin_durable()?, *number, &rows)?;
            rows.clear();
            versions = 0;
        }
    }
    Ok(())
}

fn lock(writer: &Mutex<Option<Writer>>) -> Result<MappedMutexGuard<'_, Writer>, StoreError> {
    MutexGuard::try_map(writer.lock(), Option::as_mut).map_err(|_| StoreError::Closed)
}
