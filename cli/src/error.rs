//! The reasons why a command ends early.

use std::io::{self, ErrorKind};

/// Each text names the cause and, if there is one, the remedy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The user has to change something.
    #[error("{0}")]
    Failed(String),
    /// The source is unreachable, or a disk is full. Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A database refuses the login or a right. Grants and passwords may arrive late.
    #[error("{0}")]
    Refused(String),
    /// Another program has locked the SQLite file. `tail` and `serve` wait for that even at their start.
    #[error("{0}")]
    Locked(String),
    /// The reader of the output has left, as `head` does. This is no failure.
    #[error("the output was closed")]
    ClosedPipe,
}

impl Error {
    pub(crate) fn is_lock(&self) -> bool {
        matches!(self, Self::Locked(_))
    }

    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::Locked(_) | Self::Unavailable(_))
    }

    /// Converts an error of writing to the standard output.
    pub(crate) fn output(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::BrokenPipe => Self::ClosedPipe,
            _ => Self::Failed(format!("cannot write the output: {error}")),
        }
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self::Failed(text)
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Self {
        Self::Failed(text.to_owned())
    }
}
