//! The parts of a snapshot that wait on disk for a slow client.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;

/// A queue in a file without a name, so that even a kill leaves nothing behind.
pub(super) struct Spool {
    file: File,
    /// The offset of the first part.
    start: u64,
    lengths: VecDeque<usize>,
}

impl Spool {
    pub(super) fn create_in(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile_in(directory)?,
            start: 0,
            lengths: VecDeque::new(),
        })
    }

    /// Appends a part. After an error, nothing more may be appended.
    pub(super) fn push(&mut self, part: &[u8]) -> io::Result<()> {
        self.file.write_all(part)?;
        self.lengths.push_back(part.len());
        Ok(())
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Bytes>> {
        let Some(length) = self.lengths.pop_front() else {
            return Ok(None);
        };
        let mut part = vec![0; length];
        self.file.read_exact_at(&mut part, self.start)?;
        self.start += length as u64;
        Ok(Some(part.into()))
    }
}
