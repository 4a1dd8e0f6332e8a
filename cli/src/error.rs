//! The reasons why a command ends early.

use std::fmt;
use std::io::{self, ErrorKind};

/// Each text names the cause and, if there is one, the remedy.
#[derive(Debug)]
pub(crate) enum Error {
    /// The user has to change something.
    Failed(String),
    /// The source is unreachable, or a disk is full. Another attempt may succeed.
    Unavailable(String),
    /// A database refuses the login or a right. Grants and passwords may arrive late.
    Refused(String),
    /// Another program has locked the SQLite file. `tail` and `serve` wait for that even at their start.
    Locked(String),
    /// The reader of the output has left, as `head` does. This is no failure.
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

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(text)
            | Self::Unavailable(text)
            | Self::Refused(text)
            | Self::Locked(text) => f.write_str(text),
            Self::ClosedPipe => f.write_str("the output was closed"),
        }
    }
}
