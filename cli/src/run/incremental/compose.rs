//! The lines of one run.

use kvwatch::Revision;

use super::detour::Trial;
use super::ledger::Phase;
use super::queue::Change;
use super::{Attempt, FIRST_ROWS, Incremental, Rows, State};
use crate::error::Error;
use crate::follow::Lines;

/// A run takes no further row or transaction once its input has this size.
const MAX_BYTES: usize = 16 << 20;

impl Incremental {
    /// Writes the lines of these rows until the input is full, and appends their updates.
    fn write_rows(
        &mut self,
        rows: impl IntoIterator<Item = usize>,
        max_bytes: usize,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        for index in rows {
            if let Some(change) = self.queue.change(index) {
                write_change(&mut self.lines, change, attempt)?;
            } else if let Some(State { view, has_rows, .. }) = &self.state {
                let key = self.queue.key(index);
                self.lines.current(attempt.kind(), view, key, *has_rows)?;
                let value = view.get(key).map(AsRef::as_ref);
                attempt
                    .updates
                    .push(self.ledger.hasher.update(key.clone(), value, *has_rows));
            }
            if self.lines.out.len() >= max_bytes {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn write_trial(
        &mut self,
        mut trial: Trial,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let last = match &mut trial {
            Trial::Rows(rows) => {
                self.write_rows(rows.iter().copied(), MAX_BYTES, attempt)?;
                rows.truncate(attempt.updates.len());
                rows.last().and_then(|last| self.queue.change(*last))
            }
            Trial::Overdue(nth) => {
                let change = self.queue.overdue().nth(*nth);
                if let Some(change) = change {
                    write_change(&mut self.lines, change, attempt)?;
                }
                change
            }
        };
        match (last, &self.state) {
            (Some(change), _) => self.lines.partial_commit(change.revision)?,
            (None, Some(state)) => self.lines.partial_commit(state.view.revision())?,
            (None, None) => {}
        }
        attempt.rows = Rows::Trial(trial);
        Ok(())
    }

    pub(super) fn write_difference(
        &mut self,
        revision: Revision,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let keys = self.queue.difference_len();
        let limit = if self.is_rejoined {
            FIRST_ROWS.min(self.largest_limit())
        } else {
            attempt.limit
        };
        self.write_rows(0..keys.min(limit), MAX_BYTES, attempt)?;
        attempt.rows = Rows::First(attempt.updates.len());
        if attempt.updates.len() == keys && attempt.phase != Phase::Ready {
            attempt.phase = Phase::Ready;
            self.lines.ready(revision)
        } else if attempt.updates.is_empty() {
            Ok(())
        } else {
            self.lines.commit(revision)
        }
    }

    /// Writes whole transactions, or a part of the first one.
    pub(super) fn write_transactions(&mut self, attempt: &mut Attempt) -> Result<(), Error> {
        while let Some(&Change { revision, .. }) = self.queue.change(attempt.updates.len()) {
            let rows = self.queue.rest_of_group(attempt.updates.len());
            if rows.start > 0 && (rows.end > attempt.limit || self.lines.out.len() >= MAX_BYTES) {
                break;
            }
            let split = self
                .split
                .filter(|split| split.revision == revision && !self.is_rejoined);
            if split.is_some() || self.max_rows.is_some_and(|most| rows.len() > most) {
                let limit = if self.is_rejoined {
                    self.largest_limit()
                } else {
                    attempt.limit
                };
                self.write_rows(rows.clone().take(limit), MAX_BYTES, attempt)?;
            } else {
                self.write_rows(rows.clone(), usize::MAX, attempt)?;
            }
            if attempt.updates.len() < rows.end {
                // Any failure can split a transaction, so a command that stores rows at each `commit` must get one.
                // Commands that set `--timeout` have always got it only with the last part.
                if !split.is_some_and(|split| split.has_timed_out) {
                    self.lines.partial_commit(revision)?;
                }
                break;
            }
            self.lines.commit(revision)?;
        }
        attempt.rows = Rows::First(attempt.updates.len());
        Ok(())
    }
}

fn write_change(
    lines: &mut Lines<Vec<u8>>,
    change: &Change,
    attempt: &mut Attempt,
) -> Result<(), Error> {
    lines.repeat(attempt.kind(), &change.line)?;
    attempt.updates.push(change.update.clone());
    Ok(())
}
