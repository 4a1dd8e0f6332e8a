//! The output of `tail`: columns on a terminal, and JSON lines elsewhere.

use std::io::{self, BufWriter, IsTerminal as _, Stdout, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvwatch::mirror::View;
use kvwatch::{Batch, Revision};
use serde::de::IgnoredAny;

use super::stdout;
use crate::error::Error;
use crate::terminal::Escaped;

/// A line about a key.
struct Line<'a> {
    kind: &'static str,
    revision: Revision,
    key: &'a [u8],
    value: Option<&'a [u8]>,
}

/// The standard output. Each method flushes it.
pub(super) struct Lines {
    out: BufWriter<Stdout>,
    is_terminal: bool,
}

impl Lines {
    pub(super) fn new() -> Self {
        Self {
            out: BufWriter::with_capacity(64 << 10, io::stdout()),
            is_terminal: io::stdout().is_terminal(),
        }
    }

    /// Ends a line that an earlier run has torn, so that it does not swallow the first line of this run.
    pub(super) fn start(&mut self, is_durable: bool) -> Result<(), Error> {
        match stdout::is_torn() {
            Some(true) => self.mark(""),
            // Unlike an empty line, this one is valid JSON if nothing was torn.
            None if is_durable && !self.is_terminal => self.mark(r#"{"type":"start"}"#),
            _ => Ok(()),
        }
    }

    pub(super) fn changes(&mut self, batch: &Batch<'_>, has_rows: bool) -> Result<(), Error> {
        let lines = batch.iter().map(|event| Line {
            kind: event.value().map_or("delete", |_| "put"),
            revision: event.revision(),
            key: event.key(),
            value: event.value().map(AsRef::as_ref),
        });
        self.keys(lines, has_rows).map_err(Error::output)
    }

    /// Prints all keys between `reset` and `ready`.
    pub(super) fn state(&mut self, reason: &str, view: &View, has_rows: bool) -> Result<(), Error> {
        self.reset(reason)?;
        let revision = view.revision();
        let lines = view.iter().map(|(key, value)| Line {
            kind: "state",
            revision,
            key,
            value: Some(value),
        });
        self.keys(lines, has_rows).map_err(Error::output)?;
        self.mark(&match self.is_terminal {
            true => format!("{revision:>8}  ready"),
            false => format!(r#"{{"type":"ready","revision":"{revision}"}}"#),
        })
    }

    /// Says that the lines so far do not lead to the current state.
    pub(super) fn reset(&mut self, reason: &str) -> Result<(), Error> {
        self.mark(&match self.is_terminal {
            true => format!("{:8}  reset   {reason}", ""),
            false => format!(
                r#"{{"type":"reset","reason":{}}}"#,
                serde_json::json!(reason)
            ),
        })
    }

    fn mark(&mut self, line: &str) -> Result<(), Error> {
        let written = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
        written.map_err(Error::output)
    }

    fn keys<'a>(
        &mut self,
        lines: impl Iterator<Item = Line<'a>>,
        has_rows: bool,
    ) -> io::Result<()> {
        let mut text = Vec::new();
        for line in lines {
            text.clear();
            match self.is_terminal {
                true => line.write_columns(&mut text)?,
                false => line.write_json(&mut text, has_rows)?,
            }
            // One write for each line keeps a kill from tearing short lines.
            self.out.write_all(&text)?;
        }
        self.out.flush()
    }
}

impl Line<'_> {
    fn write_columns(&self, out: &mut impl Write) -> io::Result<()> {
        write!(
            out,
            "{:>8}  {:6}  {}",
            self.revision,
            self.kind,
            Escaped(self.key)
        )?;
        match self.value {
            Some(value) => writeln!(out, "  {}", Escaped(value)),
            None => writeln!(out),
        }
    }

    fn write_json(&self, out: &mut impl Write, has_rows: bool) -> io::Result<()> {
        write!(
            out,
            r#"{{"type":"{}","revision":"{}""#,
            self.kind, self.revision
        )?;
        write_field(out, "key", self.key)?;
        if let Some(value) = self.value {
            // A row is copied and not parsed, so that its integers keep all digits.
            match as_row(value).filter(|_| has_rows) {
                Some(row) => write!(out, r#","row":{row}"#)?,
                None => write_field(out, "value", value)?,
            }
        }
        writeln!(out, "}}")
    }
}

/// Returns the value if it is a JSON object on one line. A remote server may send anything.
fn as_row(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).ok()?;
    let is_line = text.starts_with('{') && !text.contains(['\n', '\r']);
    (is_line && serde_json::from_str::<IgnoredAny>(text).is_ok()).then_some(text)
}

/// Writes bytes as the HTTP protocol does: as text, or as base64 under another name.
fn write_field(out: &mut impl Write, name: &str, bytes: &[u8]) -> io::Result<()> {
    let Ok(text) = str::from_utf8(bytes) else {
        return write!(out, r#","{name}64":"{}""#, BASE64_STANDARD.encode(bytes));
    };
    write!(out, r#","{name}":"#)?;
    Ok(serde_json::to_writer(out, text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(key: &[u8], value: &[u8]) -> String {
        let (kind, revision, value) = ("put", 7, Some(value));
        let mut out = Vec::new();
        let line = Line {
            kind,
            revision,
            key,
            value,
        };
        line.write_json(&mut out, true).unwrap();
        let line = String::from_utf8(out).unwrap();
        line.replace(r#"{"type":"put","revision":"7","#, "")
    }

    #[test]
    fn embeds_only_values_that_are_one_object() {
        assert_eq!(
            json(b"k", br#"{"a":1}"#),
            "\"key\":\"k\",\"row\":{\"a\":1}}\n"
        );
        for other in [r#"{},"type":"delete""#, "{\n}", "{", "7"] {
            let expected = format!("\"key\":\"k\",\"value\":{}}}\n", serde_json::json!(other));
            assert_eq!(json(b"k", other.as_bytes()), expected);
        }
        assert_eq!(
            json(b"\xff", b"\x80"),
            "\"key64\":\"/w==\",\"value64\":\"gA==\"}\n"
        );
    }
}
