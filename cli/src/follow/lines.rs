//! The lines of `tail` and `run`: columns on a terminal, and JSON elsewhere.

mod commit_text;
mod slot;

use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvwatch::mirror::View;
use kvwatch::{Batch, EventRef, PrevValue, Revision, Transaction};
use serde::de::IgnoredAny;

use self::commit_text::CommitText;
use crate::args;
use crate::error::Error;
use crate::terminal::Escaped;

/// JSON permits these in a string, but Python's `splitlines` and others end a line at them.
const LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// A line about a key.
struct Line<'a> {
    kind: &'static str,
    revision: Revision,
    key: &'a [u8],
    value: Option<&'a [u8]>,
    prev: PrevValue<&'a [u8]>,
    /// Further fields in JSON, each after a comma.
    more: &'a str,
}

/// A line without a previous value or further fields.
fn plain<'a>(
    kind: &'static str,
    revision: Revision,
    key: &'a [u8],
    value: Option<&'a [u8]>,
) -> Line<'a> {
    Line {
        kind,
        revision,
        key,
        value,
        prev: PrevValue::Unavailable,
        more: "",
    }
}

/// A writer of lines. The methods for whole batches, states and resets flush it.
pub(crate) struct Lines<W> {
    pub(crate) out: W,
    is_terminal: bool,
    has_commits: bool,
    wants_prev: bool,
    text: Vec<u8>,
    commit_text: CommitText,
}

impl<W: Write> Lines<W> {
    pub(crate) fn new(out: W, is_terminal: bool, args: &args::Follow) -> Self {
        Self {
            out,
            is_terminal,
            has_commits: args.commits,
            wants_prev: args.prev,
            text: Vec::new(),
            commit_text: CommitText::default(),
        }
    }

    pub(crate) fn changes(&mut self, batch: &Batch<'_>, has_rows: bool) -> Result<(), Error> {
        for transaction in batch.transactions() {
            self.transaction(&transaction, has_rows)?;
        }
        self.out.flush().map_err(Error::output)
    }

    pub(crate) fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
        has_rows: bool,
    ) -> Result<(), Error> {
        for event in transaction.iter() {
            self.change(&event, has_rows)?;
        }
        self.commit(transaction.revision())
    }

    pub(crate) fn change(&mut self, event: &EventRef<'_>, has_rows: bool) -> Result<(), Error> {
        let line = Line {
            kind: event.value().map_or("delete", |_| "put"),
            revision: event.revision(),
            key: event.key(),
            value: event.value().map(AsRef::as_ref),
            prev: event.prev_value().map(AsRef::as_ref),
            more: "",
        };
        self.key(&line, has_rows).map_err(Error::output)
    }

    /// Repeats the JSON of a change. A `put` becomes a line of this kind.
    pub(crate) fn repeat(&mut self, kind: &str, line: &[u8]) -> Result<(), Error> {
        let written = match line.strip_prefix(br#"{"type":"put""#) {
            Some(rest) => {
                write!(self.out, r#"{{"type":"{kind}""#).and_then(|()| self.out.write_all(rest))
            }
            None => self.out.write_all(line),
        };
        written.map_err(Error::output)
    }

    /// Ends a part of a transaction in JSON, if the user has asked for such lines.
    pub(crate) fn partial_commit(&mut self, revision: Revision) -> Result<(), Error> {
        if self.has_commits {
            self.mark(&format!(
                r#"{{"type":"commit","revision":"{revision}","partial":true}}"#
            ))?;
        }
        Ok(())
    }

    /// Ends a transaction, if the user has asked for such lines.
    pub(crate) fn commit(&mut self, revision: Revision) -> Result<(), Error> {
        if self.has_commits {
            self.end("commit", revision)?;
        }
        Ok(())
    }

    /// Ends a state.
    pub(crate) fn ready(&mut self, revision: Revision) -> Result<(), Error> {
        self.end("ready", revision)
    }

    /// Writes a key as the view has it: in a line of this kind, or as a `delete`.
    pub(crate) fn current(
        &mut self,
        kind: &'static str,
        view: &View,
        key: &[u8],
        has_rows: bool,
    ) -> Result<(), Error> {
        let value = view.get(key).map(AsRef::as_ref);
        let kind = value.map_or("delete", |_| kind);
        let line = plain(kind, view.revision(), key, value);
        self.key(&line, has_rows).map_err(Error::output)
    }

    /// Writes all keys between `reset` and `ready`.
    pub(crate) fn state(&mut self, reason: &str, view: &View, has_rows: bool) -> Result<(), Error> {
        self.reset(reason)?;
        let revision = view.revision();
        for (key, value) in view.iter() {
            let line = plain("state", revision, key, Some(value));
            self.key(&line, has_rows).map_err(Error::output)?;
        }
        self.ready(revision)?;
        self.out.flush().map_err(Error::output)
    }

    /// Says that the lines so far do not lead to the current state.
    pub(crate) fn reset(&mut self, reason: &str) -> Result<(), Error> {
        self.mark(&match self.is_terminal {
            true => format!("{:8}  reset   {reason}", ""),
            false => format!(
                r#"{{"type":"reset","reason":{}}}"#,
                serde_json::json!(reason)
            ),
        })
    }

    /// Writes a line as it is.
    pub(crate) fn mark(&mut self, line: &str) -> Result<(), Error> {
        let written = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
        written.map_err(Error::output)
    }

    /// Ends a transaction or a state.
    fn end(&mut self, kind: &str, revision: Revision) -> Result<(), Error> {
        let line = match self.is_terminal {
            true => format!("{revision:>8}  {kind}\n"),
            false => format!("{{\"type\":\"{kind}\",\"revision\":\"{revision}\"}}\n"),
        };
        self.out.write_all(line.as_bytes()).map_err(Error::output)
    }

    fn key(&mut self, line: &Line<'_>, has_rows: bool) -> io::Result<()> {
        self.text.clear();
        match self.is_terminal {
            true => line.write_columns(&mut self.text)?,
            false => line.write_json(&mut self.text, has_rows)?,
        }
        // One write for each line keeps a kill from tearing short lines.
        self.out.write_all(&self.text)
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
        if let Some(value) = self.value {
            write!(out, "  {}", Escaped(value))?;
        }
        match self.prev {
            PrevValue::Value(prev) => writeln!(out, "  was {}", Escaped(prev)),
            PrevValue::Absent => writeln!(out, "  was absent"),
            PrevValue::Unavailable => writeln!(out),
        }
    }

    fn write_json(&self, out: &mut impl Write, has_rows: bool) -> io::Result<()> {
        write!(
            out,
            r#"{{"type":"{}","revision":"{}""#,
            self.kind, self.revision
        )?;
        write_field(out, "key", self.key)?;
        // A row is copied and not parsed, so that its integers keep all digits.
        let mut write_value = |row_name, name, value| match has_rows.then(|| as_row(value)) {
            Some(Some(row)) => write_raw(out, row_name, row),
            _ => write_field(out, name, value),
        };
        if let Some(value) = self.value {
            write_value("row", "value", value)?;
        }
        match self.prev {
            PrevValue::Value(prev) => write_value("prev", "prev", prev)?,
            PrevValue::Absent => write_raw(out, "prev", "null")?,
            PrevValue::Unavailable => {}
        }
        writeln!(out, "{}}}", self.more)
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
    write_raw(out, name, &serde_json::to_string(text)?)
}

/// Writes a field whose value is JSON already. In valid JSON, [`LINE_BREAKS`] occur only inside strings.
fn write_raw(out: &mut impl Write, name: &str, mut json: &str) -> io::Result<()> {
    write!(out, r#","{name}":"#)?;
    if !json.is_ascii() {
        while let Some((at, found)) = json.char_indices().find(|(_, it)| LINE_BREAKS.contains(it)) {
            write!(out, "{}\\u{:04x}", &json[..at], u32::from(found))?;
            json = &json[at + found.len_utf8()..];
        }
    }
    out.write_all(json.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(key: &[u8], value: &[u8]) -> String {
        let mut out = Vec::new();
        let line = plain("put", 7, key, Some(value));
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
