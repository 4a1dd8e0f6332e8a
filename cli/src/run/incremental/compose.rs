//! The lines of one run.

use kvwatch::Revision;

use super::ledger::Phase;
use super::queue::Change;
use super::{Attempt, Incremental, Rows, State};
use crate::error::Error;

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
        let mut last = None;
        for index in rows {
            let start = self.lines.out.len();
            if let Some(change) = self.queue.change(index) {
                self.lines.repeat(attempt.kind(), &change.line)?;
                attempt.updates.push(change.update.clone());
                last = Some((start, change.revision));
            } else if let Some(State { view, has_rows, .. }) = &self.state {
                let key = self.queue.key(index);
                self.lines.current(attempt.kind(), view, key, *has_rows)?;
                let value = view.get(key).map(AsRef::as_ref);
                attempt
                    .updates
                    .push(self.ledger.hasher.update(key.clone(), value, *has_rows));
                last = Some((start, view.revision()));
            }
            if self.lines.out.len() >= max_bytes {
                break;
            }
        }
        attempt.last_row = last
            .zip(attempt.updates.last())
            .map(|((start, revision), update)| Change {
                update: update.clone(),
                revision,
                line: self.lines.out[start..].into(),
            });
        Ok(())
    }

    pub(super) fn write_trial(
        &mut self,
        mut rows: Vec<usize>,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        if let Some(handled) = self.last_handled.as_ref().filter(|_| rows.is_empty()) {
            self.lines.repeat(attempt.kind(), &handled.line)?;
            attempt.updates.push(handled.update.clone());
            attempt.last_row = Some(handled.clone());
        } else {
            self.write_rows(rows.iter().copied(), MAX_BYTES, attempt)?;
            rows.truncate(attempt.updates.len());
        }
        if let Some(last) = &attempt.last_row {
            self.lines.partial_commit(last.revision)?;
        }
        attempt.rows = Rows::Trial(rows);
        Ok(())
    }

    pub(super) fn write_difference(
        &mut self,
        revision: Revision,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let keys = self.queue.difference_len();
        self.write_rows(0..keys.min(attempt.limit), MAX_BYTES, attempt)?;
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
            let split = self.split.filter(|split| split.revision == revision);
            if split.is_some() || self.max_rows.is_some_and(|most| rows.len() > most) {
                self.write_rows(rows.clone().take(attempt.limit), MAX_BYTES, attempt)?;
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
