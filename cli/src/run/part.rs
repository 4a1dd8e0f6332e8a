//! The first lines of a backlog that fit into one run. It reads only the starts of lines, which this program has written.
//!
//! A *group* is a transaction with its `commit` line, a state from `reset` to `ready`, or a `reset` alone.

use std::io::{self, BufRead};
use std::mem;

use kvwatch::Revision;
use serde::Deserialize;

use super::input::Content;
use super::planner::{Cut, Effect, Extent, NextRun};
use super::work::Portion;
use crate::error::Error;
use crate::follow::{Lines, Repeat};

/// The start of each line.
pub(super) const LINE_START: &[u8] = br#"{"type":""#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Change,
    Truncate,
    State,
    Reset,
    Ready,
    Commit,
}

#[derive(Clone, Copy)]
struct Head {
    kind: Kind,
    revision: Option<Revision>,
}

impl Head {
    fn parse(line: &[u8]) -> Self {
        let kind = match line[LINE_START.len()..].first_chunk() {
            Some(b"tru") => Kind::Truncate,
            Some(b"sta") => Kind::State,
            Some(b"res") => Kind::Reset,
            Some(b"rea") => Kind::Ready,
            Some(b"com") => Kind::Commit,
            _ => Kind::Change,
        };
        let revision = revision(line);
        Self { kind, revision }
    }

    fn continues(self, previous: Self) -> bool {
        match previous.kind {
            _ if self.kind == Kind::Commit => true,
            Kind::Reset => matches!(self.kind, Kind::State | Kind::Ready),
            Kind::Ready | Kind::Commit => false,
            Kind::Change | Kind::Truncate | Kind::State => self.revision == previous.revision,
        }
    }
}

/// Returns `None` for a `reset`.
pub(super) fn revision(line: &[u8]) -> Option<Revision> {
    let comma = line.iter().position(|byte| *byte == b',')?;
    let rest = line[comma..].strip_prefix(br#","revision":""#)?;
    let digits = rest.split(|byte| *byte == b'"').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns an empty line if there are too few.
pub(super) fn nth_line(lines: &[u8], nth: usize) -> Vec<u8> {
    lines
        .split_inclusive(|byte| *byte == b'\n')
        .nth(nth)
        .unwrap_or_default()
        .to_vec()
}

/// Names a line in a message, without its value.
pub(super) fn subject(line: &[u8]) -> String {
    #[derive(Default, Deserialize)]
    struct Names {
        r#type: String,
        #[serde(alias = "key64")]
        key: Option<String>,
    }
    let names: Names = serde_json::from_slice(line).unwrap_or_default();
    names
        .key
        .unwrap_or_else(|| format!("a `{}` line", names.r#type))
}

#[derive(Clone, Copy, Default)]
pub(super) struct Part {
    pub(super) bytes: u64,
    /// All lines but those of type `commit`.
    pub(super) rows: usize,
    /// The number of groups that end in it.
    pub(super) groups: usize,
    pub(super) has_reset: bool,
    /// The revision of its last line.
    pub(super) revision: Option<Revision>,
    /// The revision of the line after it.
    pub(super) next_revision: Option<Revision>,
    /// Whether its first line is a row of a table, or a key.
    starts_with_row: bool,
    /// Whether its first line belongs to a state, which may be cut anywhere.
    starts_in_state: bool,
}

impl Part {
    /// Cuts a run from these lines. `ending` writes the `commit` that ends a part of a group.
    pub(super) fn cut(
        lines: &Content<'_>,
        run: NextRun,
        ending: &mut Lines<Vec<u8>>,
    ) -> Result<(Self, Portion), Error> {
        let Cut::Front { of_transaction, .. } = run.cut else {
            unreachable!("lines that pass in order get no trial");
        };
        let measured = lines
            .reader()
            .and_then(|lines| Self::measure(lines, run, of_transaction.unwrap_or(usize::MAX)));
        let (part, first_line) = measured.map_err(|error| {
            Error::Unavailable(format!(
                "cannot read the waiting lines ({error}): check the disk of TMPDIR"
            ))
        })?;
        if let Some(revision) = part.revision.filter(|_| part.groups == 0) {
            ending.partial_commit(revision)?;
        }
        let extent = Extent {
            rows: part.rows,
            groups: part.groups,
            starts_in_state: part.starts_in_state,
            is_one_row: part.rows == 1 && part.starts_with_row,
            has_all_rows: part.bytes == lines.size(),
            ..Extent::default()
        };
        Ok((
            part,
            Portion {
                extent,
                first_line,
                composed: mem::take(&mut ending.out),
                repeat: Repeat::Nothing,
            },
        ))
    }

    /// Returns the lines that leave after its run, if any.
    pub(super) fn leaving(self, portion: &Portion, effect: Effect) -> Option<Self> {
        let row_bytes = portion.first_line.len() as u64;
        if effect == Effect::SetAside && row_bytes < self.bytes {
            // The command still gets the `commit`, because it may wait for that with the earlier rows.
            return Some(Self {
                bytes: row_bytes,
                groups: 0,
                next_revision: self.revision,
                ..self
            });
        }
        effect.is_success().then_some(self)
    }

    /// The revision after which a replay has exactly the later lines. It is unknown within a group.
    pub(super) fn resumes_after(&self) -> Option<Revision> {
        if self.groups == 0 {
            return None;
        }
        // A `reset` has no revision, and covers everything before the next change.
        self.revision.or_else(|| self.next_revision?.checked_sub(1))
    }

    /// Takes whole groups up to the run's limit, or else up to `first_limit` rows of the first transaction. Also returns the first line.
    fn measure(
        mut lines: impl BufRead,
        run: NextRun,
        first_limit: usize,
    ) -> io::Result<(Self, Vec<u8>)> {
        let mut line = Vec::new();
        if lines.read_until(b'\n', &mut line)? == 0 {
            return Ok((Self::default(), line));
        }
        let first_line = line.clone();
        let mut head = Head::parse(&line);
        let mut part = Self {
            starts_with_row: matches!(head.kind, Kind::Change | Kind::State),
            starts_in_state: matches!(head.kind, Kind::Reset | Kind::State),
            ..Self::default()
        };
        let mut has_only_truncates = true;
        let mut whole = None;
        loop {
            part.bytes += line.len() as u64;
            part.rows += usize::from(head.kind != Kind::Commit);
            part.has_reset |= head.kind == Kind::Reset;
            part.revision = head.revision;
            line.clear();
            let next = (lines.read_until(b'\n', &mut line)? > 0).then(|| Head::parse(&line));
            part.next_revision = next.and_then(|next| next.revision);
            if next.is_none_or(|next| !next.continues(head)) {
                part.groups += 1;
                whole = Some(part);
            }
            // The load of a single table begins with its `truncate`.
            has_only_truncates &= head.kind == Kind::Truncate && part.groups == 0;
            part.starts_in_state |=
                has_only_truncates && next.is_some_and(|next| next.kind == Kind::State);
            let first_limit = if part.starts_in_state {
                run.limit
            } else {
                first_limit
            };
            // A `commit` whose row was set aside comes alone, so that the next row can fail alone too.
            let is_full = part.rows == 0 || part.rows >= whole.map_or(first_limit, |_| run.limit);
            match next {
                Some(next) if !is_full || next.kind == Kind::Commit => head = next,
                _ => break,
            }
        }
        Ok((whole.unwrap_or(part), first_line))
    }
}
