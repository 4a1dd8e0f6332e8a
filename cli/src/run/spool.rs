//! The lines of a slot that wait for a run. A transaction may be far larger than memory.

use std::env;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write};
use std::ops::Range;

use super::input::Content;

/// More lines than this move to a file.
pub(super) const MEMORY_BYTES: usize = 1 << 20;

/// The bytes of the file come first, and then those in memory.
#[derive(Default)]
pub(super) struct Spool {
    file: Option<File>,
    file_bytes: u64,
    memory: Vec<u8>,
}

impl Spool {
    pub(super) fn len(&self) -> u64 {
        self.file_bytes + self.memory.len() as u64
    }

    /// Moves the lines to the file if there are many. After a failure, such as a full disk, all are still there.
    pub(super) fn spill(&mut self) -> Result<(), String> {
        if self.memory.len() < MEMORY_BYTES {
            return Ok(());
        }
        self.append_to_file().map_err(explain)
    }

    fn append_to_file(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile()?),
        };
        file.seek(SeekFrom::Start(self.file_bytes))?;
        file.write_all(&self.memory)?;
        self.file_bytes = self.len();
        self.memory.clear();
        self.memory.shrink_to(2 * MEMORY_BYTES);
        Ok(())
    }

    /// The lines in this range, followed by `ending`.
    pub(super) fn content<'a>(&'a self, range: Range<u64>, ending: &'a [u8]) -> Content<'a> {
        let in_file = range.start.min(self.file_bytes)..range.end.min(self.file_bytes);
        let in_memory = (range.start - in_file.start) as usize..(range.end - in_file.end) as usize;
        Content {
            spooled: self.file.as_ref().map(|file| (file, in_file)),
            memory: [&self.memory[in_memory], ending],
        }
    }

    /// Removes the first lines, up to an offset that is past the last spill.
    pub(super) fn remove_first(&mut self, end: u64) {
        self.memory.drain(..(end - self.file_bytes) as usize);
        self.file = None;
        self.file_bytes = 0;
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.memory.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is for map_err")]
fn explain(error: io::Error) -> String {
    format!(
        "cannot keep the lines in {} ({error}): free some space there, or set TMPDIR",
        env::temp_dir().display()
    )
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::super::input::Input;
    use super::*;

    #[test]
    fn keeps_each_byte_across_spills_and_removals() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut spool = Spool::default();
        let mut expected = Vec::new();
        for _ in 0..40 {
            let added = vec![rng.u8(..); rng.usize(..MEMORY_BYTES)];
            spool.write_all(&added).unwrap();
            expected.extend(added);
            spool.spill().unwrap();
            if rng.bool() {
                let end = rng.usize(spool.file_bytes as usize..=expected.len());
                let start = rng.usize(..=end);
                let mut found = Vec::new();
                let (_input, mut file) =
                    Input::create(None, &spool.content(start as u64..end as u64, b"")).unwrap();
                file.read_to_end(&mut found).unwrap();
                assert!(found.into_iter().eq(expected.drain(..end).skip(start)));
                spool.remove_first(end as u64);
            }
            assert_eq!(spool.len(), expected.len() as u64);
        }
    }
}
