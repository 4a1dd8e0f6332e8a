//! The error of a commit.

use std::error::Error;
use std::fmt;

use kvwatch_core::PublishErrorKind;

/// The error returned by [`Committer::commit`](crate::Committer::commit).
///
/// The store may have committed despite the error, so check before you retry. If it has committed, watchers get a lag
/// in place of the changes, or end with an error.
#[derive(Debug)]
#[non_exhaustive]
pub enum CommitError<E> {
    /// The commit has failed, or `read_revision` has failed before the commit.
    Store(E),
    /// The commit, or the call of `read_revision` before it, has not finished in time.
    Timeout,
    /// The engine has refused the transactions, or has ended. If it has ended with
    /// [`SourceReset`](crate::EndReason::SourceReset), the store has lost commits: build a new engine and a new committer.
    Publish(PublishErrorKind),
}

impl<E> From<PublishErrorKind> for CommitError<E> {
    fn from(kind: PublishErrorKind) -> Self {
        Self::Publish(kind)
    }
}

impl<E: fmt::Display> fmt::Display for CommitError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => error.fmt(f),
            Self::Timeout => f.write_str(
                "the store has not answered within the committer's timeout, and may still commit: check before you retry",
            ),
            Self::Publish(kind) => kind.fmt(f),
        }
    }
}

// Not `E: Error`, which `Box<dyn Error>` does not implement.
impl<E: fmt::Debug + fmt::Display> Error for CommitError<E> {}
