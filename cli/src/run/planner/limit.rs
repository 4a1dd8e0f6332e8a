//! The limit on the rows of a run.

/// The rows of a usual run. Any series of successes brings the limit back to this.
pub(crate) const USUAL_ROWS: usize = 1000;

#[derive(Clone)]
pub(super) struct Limit {
    rows: usize,
    largest: usize,
    /// The limit before the last success.
    earlier: usize,
    undone_raises: u32,
}

impl Limit {
    pub(super) fn new(rows: usize, largest: usize) -> Self {
        Self {
            rows: rows.min(largest),
            largest,
            earlier: rows,
            undone_raises: 0,
        }
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn lower(&mut self, rows: usize) {
        self.rows = self.rows.min(rows.max(1));
    }

    /// Notes a success with this many rows.
    pub(super) fn raise(&mut self, rows: usize, is_slow: bool) {
        let grown = if is_slow {
            // The run took over half of `--timeout`, so twice the rows would probably exceed it.
            rows + rows.div_ceil(16)
        } else {
            // Doubling soon spreads the cost of starting the command over many rows. Outages lower the limit too, so
            // even small runs raise it, up to the usual size.
            (rows * 2).max(self.rows.saturating_mul(2).min(USUAL_ROWS))
        };
        self.earlier = self.rows;
        self.rows = grown.clamp(self.rows, self.largest);
    }

    /// Returns to the last limit that has worked, after a failure. Returns whether that is lower.
    pub(super) fn undo_raise(&mut self, is_lasting: bool) -> bool {
        // A rate limit fails each raised run too, and would keep the runs small for ever. To tell it from a limit on sizes, a
        // raise gets all its attempts after 4, 16, 64 and so on were undone.
        let keeps_raise =
            self.undone_raises >= 4 && self.undone_raises == 4_u32.pow(self.undone_raises.ilog(4));
        let undoes = self.earlier < self.rows && (is_lasting || !keeps_raise);
        if undoes {
            self.lower(self.earlier);
            self.undone_raises = self.undone_raises.saturating_add(1);
        }
        undoes
    }
}

/// The limit after a run with these rows has failed for an unknown reason, such as a kill.
///
/// The run may have been too large for the command's memory or time. Without a lower limit, each start of `--once`
/// would repeat it. A small run counts as a usual one, so that a single failure does not lead to runs of one row.
pub(super) fn cautious(limit: usize, rows: usize) -> usize {
    limit.min(rows.max(USUAL_ROWS)).div_ceil(4)
}
