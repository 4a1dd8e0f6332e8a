//! The frames of a WAL, by <https://sqlite.org/fileformat.html#the_write_ahead_log>.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::Path;

const HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: u64 = 24;
const MAX_PAGE_BYTES: u32 = 1 << 16;
/// Both kinds of header end with a checksum.
const CHECKSUM_BYTES: u64 = 8;

/// Whether a commit may follow the frames that the index has.
///
/// Its writer is still syncing it, or has died. In that case no file changes, but the next connection recovers it.
/// The search takes a few reads if the last transaction has committed, even after a large rollback. Otherwise it takes one
/// read per uncommitted frame, as for a paused import in the driver's own process.
pub(crate) fn may_commit_after(wal: &Path, frames: u32) -> bool {
    find_commit(wal, frames).unwrap_or_else(|error| error.kind() != ErrorKind::UnexpectedEof)
}

fn find_commit(wal: &Path, frames: u32) -> io::Result<bool> {
    // SQLite holds no lock on the WAL itself, so it may be opened and closed.
    #[cfg(unix)]
    let wal = File::open(wal)?;
    #[cfg(windows)]
    let wal = super::headers::open(wal)?;
    let [magic, _, page_bytes, _, salt @ ..] = read_words::<6>(&wal, 0)?;
    // Recovery ignores such a WAL.
    if page_bytes > MAX_PAGE_BYTES {
        return Ok(false);
    }
    let frame_bytes = FRAME_HEADER_BYTES + u64::from(page_bytes);
    let mut offset = HEADER_BYTES.saturating_add(frame_bytes.saturating_mul(frames.into()));
    // Recovery stops at the first wrong checksum. The frames of a rollback keep their salt, but they do not continue
    // the checksum of a later commit. Verifying further frames would read all their pages.
    if !continues_checksum(&wal, offset, page_bytes, magic)? {
        return Ok(false);
    }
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

/// Whether the checksum of the frame at `offset` follows from its content and the previous checksum.
fn continues_checksum(
    mut wal: &File,
    offset: u64,
    page_bytes: u32,
    magic: u32,
) -> io::Result<bool> {
    let [page_number, pages_after_commit, _, _, stored @ ..] = read_words::<6>(wal, offset)?;
    let mut page = vec![0; page_bytes as usize];
    wal.read_exact(&mut page)?;
    let previous_header_end = if offset == HEADER_BYTES {
        offset
    } else {
        offset - u64::from(page_bytes)
    };
    let mut sums = read_words::<2>(wal, previous_header_end - CHECKSUM_BYTES)?;

    let decode = if magic & 1 == 0 {
        u32::from_le_bytes
    } else {
        u32::from_be_bytes
    };
    let header = [page_number, pages_after_commit].map(u32::to_be_bytes);
    let (words, _) = page.as_chunks::<4>();
    let (pairs, _) = words.as_chunks::<2>();
    for &[first, second] in std::iter::once(&header).chain(pairs) {
        sums[0] = sums[0].wrapping_add(decode(first)).wrapping_add(sums[1]);
        sums[1] = sums[1].wrapping_add(decode(second)).wrapping_add(sums[0]);
    }
    Ok(sums == stored)
}

fn read_words<const N: usize>(mut file: &File, offset: u64) -> io::Result<[u32; N]> {
    let mut words = [[0; 4]; N];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(words.as_flattened_mut())?;
    Ok(words.map(u32::from_be_bytes))
}
