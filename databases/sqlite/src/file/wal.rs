//! The frames of a WAL, by <https://sqlite.org/fileformat.html#the_write_ahead_log>.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::Path;

const HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: u64 = 24;

/// Whether a commit may follow the frames that the index has.
///
/// Its writer is still syncing it, or has died. In that case no file changes, but the next connection recovers it.
pub(crate) fn may_commit_after(wal: &Path, frames: u32) -> bool {
    find_commit(wal, frames).unwrap_or_else(|error| error.kind() != ErrorKind::UnexpectedEof)
}

fn find_commit(wal: &Path, frames: u32) -> io::Result<bool> {
    // SQLite holds no lock on the WAL itself, so it may be opened and closed.
    #[cfg(unix)]
    let wal = File::open(wal)?;
    #[cfg(windows)]
    let wal = super::headers::open(wal)?;
    let [_, _, page_bytes, _, salt @ ..] = read_words::<6>(&wal, 0)?;
    let frame_bytes = FRAME_HEADER_BYTES + u64::from(page_bytes);
    let mut offset = HEADER_BYTES.saturating_add(frame_bytes.saturating_mul(frames.into()));
    // A full disk may have torn the last frame, which no recovery takes.
    let length = wal.metadata()?.len();
    while offset.saturating_add(frame_bytes) <= length {
        let [_, pages_after_commit, own_salt @ ..] = read_words::<4>(&wal, offset)?;
        // Another salt marks a leftover from before a restart of the WAL, or a frame that its writer has yet to complete.
        if own_salt != salt || pages_after_commit != 0 {
            return Ok(own_salt == salt);
        }
        offset += frame_bytes;
    }
    Ok(false)
}

fn read_words<const N: usize>(mut file: &File, offset: u64) -> io::Result<[u32; N]> {
    let mut words = [[0; 4]; N];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(words.as_flattened_mut())?;
    Ok(words.map(u32::from_be_bytes))
}
