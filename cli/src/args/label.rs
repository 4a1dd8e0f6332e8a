//! The name of a flag or a line in messages.

use std::fmt;

/// A flag with its value, as it was typed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    /// The file and the line, unless it is on the command line.
    pub(super) place: Option<String>,
    /// The line without its place, which a client may learn.
    pub(crate) line: String,
}

impl Label {
    pub(super) fn new(flag: &str, value: &str) -> Self {
        Self {
            place: None,
            line: format!("{flag} {}", value.trim()),
        }
    }

    pub(crate) fn is_flag(&self) -> bool {
        self.place.is_none()
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Some(place) => write!(f, "{place}: {}", self.line),
            None => write!(f, "--{}", self.line),
        }
    }
}
