//! The lines of one run.

use kvwatch::Revision;

use super::ledger::Phase;
use super::queue::Change;
use super::{Attempt, Incremental, State};
use crate::error::Error;
use crate::run::backlog::report_reset;
use crate::run::planner::Cut;

/// A run takes no further row or transaction once its input has this size.
///
/// The input is composed in memory, and a limit on rows alone would not bound it if the rows are large.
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
                self.lines.repeat(attempt.kind(), &change.line)?;
                attempt.updates.push(change.update.clone());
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

    /// Writes the lines of the next run.
    pub(super) fn compose(&mut self, attempt: &mut Attempt) -> Result<(), Error> {
        if let Some(revision) = self.owed_commit {
            return self.lines.commit(revision);
        }
        if attempt.phase == Phase::Reset && self.state.is_some() {
            report_reset(self.reset_reason);
            self.lines.reset(self.reset_reason)?;
            attempt.phase = Phase::Loading;
            if attempt.run.isolates_marks {
                return Ok(());
            }
        }
        let compared = self.state.as_ref().map(|state| state.view.revision());
        match (attempt.run.cut, compared) {
            (Cut::Trial(index), _) => {
                self.write_rows([index], MAX_BYTES, attempt)?;
                let revision = self.queue.change(index).map(|change| change.revision);
                self.lines
                    .partial_commit(revision.or(compared).unwrap_or_default())
            }
            (Cut::Front { of_state, .. }, Some(revision)) => {
                self.write_difference(revision, of_state, attempt)
            }
            (Cut::Front { of_transaction, .. }, None) => {
                self.write_transactions(of_transaction, attempt)
            }
        }
    }

    fn write_difference(
        &mut self,
        revision: Revision,
        limit: usize,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let keys = self.queue.difference_len();
        self.write_rows(0..keys.min(limit), MAX_BYTES, attempt)?;
        let is_complete =
            attempt.updates.len() == keys && !(attempt.run.isolates_marks && keys > 0);
        if is_complete && attempt.phase != Phase::Ready {
            attempt.phase = Phase::Ready;
            self.lines.ready(revision)
        } else if attempt.updates.is_empty() {
            Ok(())
        } else {
            self.lines.commit(revision)
        }
    }

    /// Writes whole transactions, or a part of the first one.
    fn write_transactions(
        &mut self,
        first_limit: Option<usize>,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        while let Some(&Change { revision, .. }) = self.queue.change(attempt.updates.len()) {
            let rows = self.queue.rest_of_group(attempt.updates.len());
            if rows.start > 0 && (rows.end > attempt.run.limit || self.lines.out.len() >= MAX_BYTES)
            {
                break;
            }
            if let Some(limit) = first_limit.filter(|_| rows.start == 0) {
                self.write_rows(rows.clone().take(limit), MAX_BYTES, attempt)?;
            } else {
                // The transaction stays whole at any size, because some constraints hold only at its commit.
                self.write_rows(rows.clone(), usize::MAX, attempt)?;
            }
            if attempt.updates.len() < rows.end {
                if attempt.run.has_partial_commit {
                    self.lines.partial_commit(revision)?;
                }
                break;
            }
            self.lines.commit(revision)?;
            attempt.transactions += 1;
        }
        Ok(())
    }
}
