//! The runs of plain `run` and of `--slot`, which pass their lines strictly in order.

use super::input::Content;
use super::part::Part;
use super::policy::{Load, Policy, Remedy};
use super::schedule::Retry;
use super::supervisor::Cause;
use crate::args::Run;
use crate::error::Error;
use crate::follow::Lines;

/// Cuts the waiting lines into runs, as the [`Policy`] allows.
pub(super) struct Cutter {
    policy: Policy,
    /// Whether the first transaction or state was refused, and comes in parts.
    is_splitting: bool,
    /// Of the current run.
    first_line: Vec<u8>,
    ending: Lines<Vec<u8>>,
}

impl Cutter {
    pub(super) fn new(args: &Run) -> Result<Self, Error> {
        Ok(Self {
            policy: Policy::new(args, usize::MAX, usize::MAX)?,
            is_splitting: false,
            first_line: Vec::new(),
            ending: Lines::new(Vec::new(), false, &args.follow),
        })
    }

    /// Returns the part of these lines that the next run gets, and the line that follows it, if any.
    pub(super) fn begin(&mut self, lines: &Content<'_>) -> Result<(Part, &[u8]), Error> {
        let limit = self.policy.limit();
        let first_limit = if self.is_splitting {
            limit
        } else {
            self.policy.largest_limit()
        };
        let (part, first_line) = lines
            .reader()
            .and_then(|lines| Part::measure(lines, limit, first_limit))
            .map_err(|error| {
                Error::Unavailable(format!(
                    "cannot read the waiting lines ({error}): check the disk of TMPDIR"
                ))
            })?;
        self.first_line = first_line;
        self.ending.out.clear();
        if let Some(revision) = part.revision.filter(|_| part.groups == 0) {
            self.ending.partial_commit(revision)?;
        }
        self.policy.note_start();
        Ok((part, &self.ending.out))
    }

    pub(super) fn note_success(&mut self, part: Part) {
        self.policy.note_success(part.rows);
        self.is_splitting &= part.groups == 0;
        self.first_line = Vec::new();
    }

    /// Returns the part that was set aside, or else how to retry.
    pub(super) fn note_failure(
        &mut self,
        mut part: Part,
        cause: Cause,
    ) -> Result<Result<Part, Retry>, Error> {
        let splits =
            part.groups <= 1 && part.rows > 1 && cause == Cause::Refused && self.policy.may_split;
        self.is_splitting |= splits;
        let load = Load {
            rows: part.rows,
            is_divisible: part.groups > 1
                || ((self.is_splitting || part.starts_in_state) && part.rows > 1),
            first_line: &self.first_line,
            is_one_row: part.rows == 1 && part.starts_with_row,
        };
        let (remedy, retry) = self.policy.note_failure(cause, &load)?;
        if remedy != Remedy::SetAside {
            return Ok(Err(retry));
        }
        let row_bytes = self.first_line.len() as u64;
        if row_bytes < part.bytes {
            // The command still gets the `commit`, because it may wait for that with the earlier rows.
            part = Part {
                bytes: row_bytes,
                groups: 0,
                next_revision: part.revision,
                ..part
            };
        }
        self.is_splitting &= part.groups == 0;
        Ok(Ok(part))
    }

    /// Notes that the waiting lines were dropped.
    pub(super) fn forget_lines(&mut self) {
        self.is_splitting = false;
    }
}
