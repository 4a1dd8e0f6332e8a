//! The marks: how far the journal was written, apart from its frames.
//!
//! ```text
//!   mark     checksum │ store │ number │ checksum │ format
//! ```
//!
//! There is one in each of the first two pages, written in turns. Older releases left the format out.
//!
//! A frame that is not whole looks the same whether the server stopped while it was written or the
//! file was damaged years later. The marks tell the two apart. Each commit writes its number into
//! the older mark, under the same sync as its frame. So after a crash at most one commit is marked
//! whose frame is not whole, and the mark before it is intact.

use std::io;

use bytes::{Buf, BufMut};
use redb::StorageBackend;

use crate::store::format;

/// The distance of the marks. No damage of a single page reaches both, or a mark and a frame.
const PAGE: u64 = 4096;
/// Where the frames begin.
pub(super) const END: u64 = 2 * PAGE;

const LENGTH: usize = 4 + 8 + 8;

/// What the marks of a file say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marks([Option<u64>; 2]);

/// Whether every answered commit is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Complete,
    /// The last commit is not whole, and may never have been answered.
    LastIsTorn,
    /// Answered commits are missing.
    Incomplete,
}

impl Marks {
    /// Reads the marks from the content of a journal.
    ///
    /// # Errors
    /// If the journal belongs to another store.
    pub(super) fn read(content: &[u8], store: u64) -> io::Result<Self> {
        let mut numbers = [None; 2];
        for (page, number) in numbers.iter_mut().enumerate() {
            let mark = content.get(page * PAGE as usize..);
            if let Some((owner, marked)) = mark.and_then(decode) {
                if owner != store {
                    return Err(io::Error::other("the journal belongs to another store"));
                }
                *number = Some(marked);
            }
        }
        Ok(Self(numbers))
    }

    /// The last commit that is marked.
    pub(super) fn last(self) -> Option<u64> {
        self.0.into_iter().flatten().max()
    }

    /// Judges a journal, or the data file, that ends with commit `last`.
    pub(super) fn judge(self, last: u64) -> Verdict {
        let Some(marked) = self.last() else {
            return Verdict::Incomplete;
        };
        if last >= marked {
            return Verdict::Complete;
        }
        // While a commit was written, its predecessor stayed marked.
        let before = self.0.into_iter().flatten().min();
        if last + 1 == marked && before == Some(last) {
            Verdict::LastIsTorn
        } else {
            Verdict::Incomplete
        }
    }
}

/// What a journal says of its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Label {
    /// The highest number of the marks.
    Numbered(u64),
    /// There are marks without a number, or nothing at all.
    None,
    /// There is something, and no marks.
    Unmarked,
}

impl Label {
    /// Reads the label of a journal.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(crate) fn read(file: &impl StorageBackend) -> io::Result<Self> {
        let length = file.len()?;
        let mut pages = vec![0; length.min(END) as usize];
        file.read(0, &mut pages)?;
        let marks = || pages.chunks(PAGE as usize);
        let numbers = marks().filter_map(|mark| format::take_number(mark.get(LENGTH..)?));
        if let Some(number) = numbers.max() {
            return Ok(Self::Numbered(number));
        }
        if marks().any(|mark| decode(mark).is_some()) {
            return Ok(Self::None);
        }
        let mut rest = vec![0; length.saturating_sub(END) as usize];
        if !rest.is_empty() {
            file.read(END, &mut rest)?;
        }
        let is_blank = pages.iter().chain(&rest).all(|byte| *byte == 0);
        Ok(if is_blank { Self::None } else { Self::Unmarked })
    }
}

/// Marks a commit, in place of the older mark. The caller syncs the file.
pub(super) fn write(file: &dyn StorageBackend, store: u64, number: u64) -> io::Result<()> {
    write_at(file, store, number % 2, number)
}

/// Marks a commit in one of the two pages. The caller syncs the file.
pub(super) fn write_at(
    file: &dyn StorageBackend,
    store: u64,
    page: u64,
    number: u64,
) -> io::Result<()> {
    let mut mark = Vec::with_capacity(2 * LENGTH);
    mark.put_u32_le(format::checksum(store, &number.to_le_bytes()));
    mark.put_u64_le(store);
    mark.put_u64_le(number);
    format::put_number(format::WRITTEN, &mut mark);
    Ok(file.write(page * PAGE, &mark)?)
}

/// The store and the number of a mark, if it is whole.
fn decode(mut mark: &[u8]) -> Option<(u64, u64)> {
    let sum = mark.try_get_u32_le().ok()?;
    let store = mark.try_get_u64_le().ok()?;
    let number = mark.try_get_u64_le().ok()?;
    (sum == format::checksum(store, &number.to_le_bytes())).then_some((store, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_commit_may_be_torn() {
        let judge = |marks, last| Marks(marks).judge(last);
        for marks in [[Some(8), Some(7)], [Some(6), Some(7)]] {
            let last = marks[0].max(marks[1]).unwrap();
            assert_eq!(judge(marks, last + 1), Verdict::Complete);
            assert_eq!(judge(marks, last), Verdict::Complete);
            assert_eq!(judge(marks, last - 1), Verdict::LastIsTorn);
            assert_eq!(judge(marks, last - 2), Verdict::Incomplete);
        }
        // Without its predecessor's mark, a commit was synced together with it.
        for marks in [[Some(8), None], [Some(8), Some(8)], [Some(8), Some(3)]] {
            assert_eq!(judge(marks, 8), Verdict::Complete);
            assert_eq!(judge(marks, 7), Verdict::Incomplete);
        }
        assert_eq!(judge([None, None], 7), Verdict::Incomplete);
    }
}
