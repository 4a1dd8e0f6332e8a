//! The journal: the commits since the data file was last brought up to date, in a file of their own.
//!
//! ```text
//!   journal   marks │ 41 │ 42 │ 43 │ 0 │ 37 │ 38 │ zeros      written from the start again when full
//!   frame     length │ checksum │ number │ rows ...              one commit; numbers are consecutive
//! ```
//!
//! A durable commit of redb writes many pages across its file. The journal writes one run of bytes
//! into blocks that exist already, which is synced sooner and varies less. So a commit is durable
//! once its frame is synced; redb keeps the commit in memory and writes everything when the journal
//! is full.
//!
//! The data file knows the number of its last commit. After a crash the frames with higher numbers
//! run again. The last frame has zeros behind it, which the next one overwrites: what an earlier pass
//! over the journal left there is never read, as clients have chosen much of it. The [marks](marks)
//! tell whether a frame is missing.

mod marks;

use std::io;

use bytes::{Buf, BufMut};
use redb::StorageBackend;

pub(crate) use self::marks::Label;
use self::marks::{Marks, Verdict};
use super::format::checksum;

/// The length in bytes at which the journal is full. A single longer commit makes it longer.
///
/// At four times this length, a put can wait 60 ms longer while the data file is brought up to date, and a start
/// replays for 1.5 s longer. Puts are no faster.
const FULL: u64 = 8 * 1024 * 1024;
/// A file longer than this, after a long commit, is cut when it is started over.
const LONGEST: u64 = 2 * FULL;
/// The journal grows in steps of so many bytes, filled with zeros: writing into existing blocks
/// saves the file system an allocation for each commit.
const STEP: u64 = 1024 * 1024;
/// Length, checksum, number.
const HEAD: usize = 4 + 4 + 8;

/// The file and the write position.
#[derive(Debug)]
pub(crate) struct Journal {
    file: Box<dyn StorageBackend>,
    /// The id of the store, which each mark names.
    store: u64,
    /// The length of the file: frames, then zeros.
    length: u64,
    /// The position of the next frame. The journal is full until it is started over.
    offset: u64,
    frame: Vec<u8>,
}

impl Drop for Journal {
    fn drop(&mut self) {
        // Unlocks the file at once. A child process that is starting would keep the lock a little longer.
        drop(self.file.close());
    }
}

/// What a journal held when it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replayed {
    /// The last commit that is whole.
    pub(crate) last: u64,
    /// The position in bytes behind the last whole frame.
    pub(crate) end: u64,
    /// The last commit that was written. `None` if the journal is missing, or has lost its marks.
    pub(crate) written: Option<u64>,
    verdict: Verdict,
}

impl Replayed {
    /// Whether the commit after [`last`](Self::last) is not whole. It was never answered, unless the
    /// file was damaged.
    pub(crate) fn last_is_torn(&self) -> bool {
        self.verdict == Verdict::LastIsTorn
    }

    /// Whether commits are missing that were answered.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.verdict == Verdict::Incomplete
    }
}

impl Journal {
    /// Opens the journal of `store`, and calls `replay` with the number and the rows of each frame
    /// after number `applied`, in order.
    ///
    /// The caller makes these commits durable, and then [`restart`](Self::restart)s the journal, which
    /// is full before.
    ///
    /// # Errors
    /// If the file cannot be read, belongs to another store, or `replay` fails.
    pub(crate) fn open<E: From<io::Error>>(
        file: impl StorageBackend,
        store: u64,
        applied: u64,
        mut replay: impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<(Self, Replayed), E> {
        let length = file.len().map_err(io::Error::from)?;
        let mut content = vec![0; length as usize];
        file.read(0, &mut content).map_err(io::Error::from)?;
        let marks = Marks::read(&content, store)?;
        let mut rest = content.get(marks::END as usize..).unwrap_or_default();
        let mut last = applied;
        let mut end = marks::END;
        let mut previous = None;
        while let Some((number, rows)) = frame(&mut rest)
            && previous.is_none_or(|previous| number == previous + 1)
            && number <= last + 1
        {
            if number > last {
                replay(number, rows)?;
                last = number;
            }
            previous = Some(number);
            end = length - rest.len() as u64;
        }
        let replayed = Replayed {
            last,
            end,
            written: marks.last(),
            verdict: marks.judge(last),
        };
        let journal = Self {
            file: Box::new(file),
            store,
            length,
            offset: FULL,
            frame: Vec::new(),
        };
        Ok((journal, replayed))
    }

    /// Starts anew after commit `last`, up to which the data file is durable.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn restart(&mut self, last: u64) -> io::Result<()> {
        self.grow(marks::END + HEAD as u64)?;
        // The first frame must go: the next one may be written in part, and what follows is chosen by
        // clients.
        self.file.write(marks::END, &[0; HEAD])?;
        // One after the other, so that one of them is intact at any moment.
        for number in [last, last + 1] {
            marks::write_at(&*self.file, self.store, number % 2, last)?;
            self.file.sync_data()?;
        }
        self.offset = marks::END;
        if self.length > LONGEST {
            self.cut(FULL)?;
        }
        Ok(())
    }

    /// Writes a commit and syncs it to disk.
    ///
    /// # Errors
    /// If the commit may not be durable. It may be on disk all the same. If there was no room for
    /// it, the next append takes its place.
    pub(crate) fn append(&mut self, number: u64, rows: &[u8]) -> io::Result<()> {
        let length = u32::try_from(rows.len()).map_err(io::Error::other)?;
        self.frame.clear();
        self.frame.put_u32_le(length);
        self.frame.put_u32_le(checksum(number, rows));
        self.frame.put_u64_le(number);
        self.frame.put_slice(rows);
        self.frame.put_slice(&[0; HEAD]);
        let length_before = self.length;
        let written = self.write_frame(number);
        if written.is_err() {
            // Whole or not, the frame must not be found by the next start. If this fails too, the
            // commit may come back then: its caller was told that it failed, not that it is gone.
            drop(self.file.write(self.offset, &[0; HEAD]));
            // Some file systems tell only now that they are full. Other commits may need the room.
            drop(self.cut(length_before));
        }
        if self.frame.capacity() > STEP as usize {
            self.frame = Vec::new();
        }
        written
    }

    fn write_frame(&mut self, number: u64) -> io::Result<()> {
        let length = self.frame.len() as u64;
        self.grow(self.offset + length)?;
        self.file.write(self.offset, &self.frame)?;
        marks::write(&*self.file, self.store, number)?;
        self.file.sync_data()?;
        self.offset += length - HEAD as u64;
        Ok(())
    }

    /// The bytes by which a commit of these rows makes the file longer.
    pub(crate) fn growth(&self, rows: &[u8]) -> u64 {
        self.missing(self.offset + (2 * HEAD + rows.len()) as u64)
    }

    /// The bytes that the file must grow by to be at least `length` bytes long.
    fn missing(&self, length: u64) -> u64 {
        let missing = length.saturating_sub(self.length);
        missing.next_multiple_of(STEP)
    }

    /// Tries whether the disk has room for so many bytes, and gives them back.
    ///
    /// # Errors
    /// If they cannot be written now.
    pub(crate) fn try_space(&mut self, bytes: u64) -> io::Result<()> {
        let length = self.length;
        self.grow(length + bytes)?;
        self.cut(length)?;
        Ok(self.file.sync_data()?)
    }

    /// Makes the file at least `length` bytes long, or leaves it as it is.
    fn grow(&mut self, length: u64) -> io::Result<()> {
        let missing = self.missing(length);
        if missing > 0 {
            let zeros = vec![0; missing as usize];
            let written = self.file.write(self.length, &zeros);
            if written.is_err() {
                // The file may have got all the room that was left.
                drop(self.cut(self.length));
            }
            written?;
            self.length += missing;
        }
        Ok(())
    }

    /// Gives back the room of everything after the first `length` bytes.
    fn cut(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)?;
        self.length = length;
        Ok(())
    }

    /// Whether it is time to bring the data file up to date and start over.
    pub(crate) fn is_full(&self) -> bool {
        self.offset >= FULL
    }
}

/// Takes the next whole frame: its number and its rows. `None` if there is none.
fn frame<'f>(content: &mut &'f [u8]) -> Option<(u64, &'f [u8])> {
    let (mut head, rest) = content.split_at_checked(HEAD)?;
    let length = head.get_u32_le() as usize;
    let sum = head.get_u32_le();
    let number = head.get_u64_le();
    let (rows, rest) = rest.split_at_checked(length)?;
    if number == 0 || sum != checksum(number, rows) {
        return None;
    }
    *content = rest;
    Some((number, rows))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::store::disk::{Disk, Folder};

    const STORE: u64 = 7;
    /// The bytes of a frame with 100 bytes of rows.
    const FRAME: u64 = HEAD as u64 + 100;

    /// Opens a journal, and returns the frames after `applied` too.
    fn open(folder: &Path, applied: u64) -> (Journal, Replayed, Vec<(u64, Vec<u8>)>) {
        let mut frames = Vec::new();
        let file = Folder::create(folder).unwrap().open("journal").unwrap();
        let opened = Journal::open(file, STORE, applied, |number, rows| {
            frames.push((number, rows.to_vec()));
            Ok::<_, io::Error>(())
        });
        let (journal, replayed) = opened.unwrap();
        (journal, replayed, frames)
    }

    fn numbers(folder: &Path, applied: u64) -> Vec<u64> {
        let (_, replayed, frames) = open(folder, applied);
        assert_eq!(replayed.verdict, Verdict::Complete);
        frames.into_iter().map(|frame| frame.0).collect()
    }

    /// A journal with commits 1 to `last`.
    fn journal(folder: &Path, last: u64) -> Journal {
        let (mut journal, replayed, _) = open(folder, 0);
        assert!(replayed.is_incomplete(), "a new file promises nothing");
        journal.restart(0).unwrap();
        for number in 1..=last {
            journal.append(number, &[number as u8; 100]).unwrap();
        }
        journal
    }

    #[test]
    fn commits_that_the_file_has_are_not_replayed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let mut journal = journal(path, 5);
        assert_eq!(numbers(path, 0), [1, 2, 3, 4, 5]);
        assert_eq!(open(path, 0).1.end, marks::END + 5 * FRAME);
        assert_eq!(open(path, 4).2, [(5, vec![5; 100])]);
        // In the second pass, frames of the first one follow the new ones.
        journal.restart(5).unwrap();
        for number in 6..=8 {
            journal.append(number, b"shorter").unwrap();
        }
        assert_eq!(numbers(path, 5), [6, 7, 8]);
        assert!(numbers(path, 8).is_empty());
        journal.restart(8).unwrap();
        journal.append(9, &[9; 3 * FRAME as usize - HEAD]).unwrap();
        assert_eq!(numbers(path, 8), [9], "frame 4 follows directly");
    }

    /// What opening finds after `damage`, in a journal with commits 1 to 3: the last whole commit,
    /// and the verdict.
    fn damaged(damage: impl Fn(&dyn StorageBackend)) -> (u64, Verdict) {
        let folder = tempfile::tempdir().unwrap();
        damage(&*journal(folder.path(), 3).file);
        let replayed = open(folder.path(), 0).1;
        (replayed.last, replayed.verdict)
    }

    #[test]
    fn only_the_last_frame_is_taken_for_torn() {
        let flip = |at| damaged(|file| file.write(at, &[0xff]).unwrap());
        assert_eq!(flip(marks::END + 3 * FRAME - 1), (2, Verdict::LastIsTorn));
        assert_eq!(flip(marks::END + 2 * FRAME - 1), (1, Verdict::Incomplete));
        assert_eq!(flip(marks::END), (0, Verdict::Incomplete), "a length");
        // The checksum of each mark, and its number.
        for mark in [0, 12, 4096, 4096 + 12] {
            assert_eq!(flip(mark), (3, Verdict::Complete));
        }
        let cut = |length| damaged(|file| file.set_len(length).unwrap());
        assert_eq!(cut(marks::END + 3 * FRAME - 1), (2, Verdict::LastIsTorn));
        assert_eq!(cut(marks::END + FRAME), (1, Verdict::Incomplete));
        assert_eq!(cut(0), (0, Verdict::Incomplete));
    }

    #[test]
    fn a_frame_that_does_not_follow_the_data_file_is_not_replayed() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = journal(folder.path(), 1);
        journal.restart(1).unwrap();
        journal.append(7, b"from nowhere").unwrap();
        let (_, replayed, frames) = open(folder.path(), 1);
        assert!(frames.is_empty() && replayed.is_incomplete());
        let file = Folder::create(folder.path()).unwrap().open("journal");
        let other = Journal::open(file.unwrap(), 8, 7, |_, _| Ok::<_, io::Error>(()));
        assert!(other.unwrap_err().to_string().contains("another store"));
    }

    /// A client chooses the rows, so what an earlier pass left may look like the next commit.
    #[test]
    fn rows_of_an_earlier_pass_are_never_taken_for_a_commit() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = journal(folder.path(), 0);
        let mut forged = Vec::new();
        forged.put_u32_le(6);
        forged.put_u32_le(checksum(3, b"forged"));
        forged.put_u64_le(3);
        forged.put_slice(b"forged");
        journal.append(1, &forged).unwrap();
        journal.restart(1).unwrap();
        // It ends where the forged frame begins.
        journal.append(2, b"").unwrap();
        assert_eq!(numbers(folder.path(), 1), [2]);
    }

    #[test]
    fn a_commit_longer_than_a_full_journal_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = journal(folder.path(), 0);
        let rows = vec![1; LONGEST as usize];
        journal.append(1, &rows).unwrap();
        assert!(journal.is_full());
        assert!(open(folder.path(), 0).2 == [(1, rows)]);
        journal.restart(1).unwrap();
        assert_eq!(journal.file.len().unwrap(), FULL);
        journal.append(2, b"short").unwrap();
        assert_eq!(numbers(folder.path(), 1), [2]);
    }
}
