//! The ranges of the log that outdated triggers may have written.
//!
//! - A *check* compares the triggers with the schema. If it passes, it clears the rows that were logged since the last check.
//! - A *repair* replaces outdated triggers.
//! - A row is *doubtful* if it lies between the last passed check and a repair. A migration leaves no row in the log,
//!   so any of these rows may have been logged after it, under the old names.
//! - A *doubt* is a range of doubtful rows, with the tables that it affects. The *record* is the stored list of doubts.
//! - A table is *widened* if it has only gained columns. Its doubtful rows are correct but *incomplete*: they lack those columns.
//!
//! For example, a check passes at row 10. A migration then renames `t.owner` to `author`, and adds a new `owner`. The old
//! triggers still log the author as `owner`. The repair appends a gap as row 15, and records the doubt `(10, 15, ["t"])`.
//! A watcher of `t` gets a lag in place of rows 11 to 15. A watcher of another table gets its changes, and then a lag at the gap.
//!
//! Four rules keep doubtful rows from watchers:
//!
//! 1. A follower publishes only rows that it has read in the same snapshot as a passed check. It may skip other rows, and
//!    then gives its replays a [pending](DoubtfulRanges::pending) doubt.
//! 2. A repair [adds](DoubtfulRanges::add) the rows since the last check to the record, and [stores](DoubtfulRanges::store) the record as
//!    complete, in the transaction that replaces the triggers.
//! 3. Earlier releases repair triggers without recording a doubt. [`DoubtfulRanges::load`] detects that, and infers the doubt.
//! 4. Followers and replays read the log through one function, which reports doubtful rows as missing. [`DoubtPolicy`] holds the
//!    only exceptions: the backlog from before a driver's start, which no mirror reads, and incomplete rows on request.
//!
//! The record is in the database, so a restore brings it back together with the rows. The last check is in the side file,
//! because a running follower avoids writing to the database. If that entry is late or lost, a doubt only starts earlier.

use std::collections::BTreeMap;

use kvwatch::Selector;
use rusqlite::Connection;

use crate::capture::schema::query;
use crate::capture::state::{self, GAP, Position};
use crate::history::ends::{End, Ends};
use crate::row::key::may_match;

const DOUBTS: &str = "doubts";
/// The widened tables of the doubts. If this row of `kvwatch_state` is missing, no table counts as widened.
const WIDENED: &str = "widened";
/// The number of the installed catalog, and the last row of the log, when the record was last complete.
const COMPLETE_AT: &str = "vouched";
/// The number and the mark of the last checked row. This entry is in the side file.
const CHECKED: &str = "checked";
/// The oldest doubts beyond this number are merged.
const MAX_DOUBTS: usize = 256;

/// The tables whose logged rows may mean something else after a migration. Changes of any table may be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Migrated {
    Any,
    Only {
        tables: Vec<String>,
        /// The subset that has only gained columns. Its logged rows are correct, but lack these columns.
        widened: Vec<String>,
    },
    /// All watched tables and columns have kept their names and triggers.
    Unwatched,
}

/// The doubtful rows that a replay delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Backlog {
    Withheld,
    /// The rows of tables that have only gained columns.
    #[default]
    Widened,
    All,
}

/// Which doubtful rows a driver's replays deliver instead of a lag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DoubtPolicy {
    /// The last row of the log at the driver's start.
    pub(crate) start: i64,
    /// The policy for revisions up to `start`.
    pub(crate) backlog: Backlog,
    /// Whether the later rows of tables that have only gained columns are delivered.
    pub(crate) incomplete_rows: bool,
}

impl DoubtPolicy {
    /// Withholds every doubtful row.
    pub(crate) const WITHHOLD_ALL: Self = Self {
        start: 0,
        backlog: Backlog::Withheld,
        incomplete_rows: false,
    };

    /// Returns the doubtful rows to deliver from the revision that ends at row `last`.
    pub(crate) fn for_revision(self, last: i64) -> Backlog {
        if last <= self.start {
            self.backlog
        } else if self.incomplete_rows {
            Backlog::Widened
        } else {
            Backlog::Withheld
        }
    }
}

/// One doubt as it is stored: the last checked row, the last doubtful row, and the tables. `None` stands for any table.
type Record = (i64, i64, Option<Vec<String>>);

/// The doubts about a log, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct DoubtfulRanges {
    records: Vec<Record>,
    /// The widened tables of each doubt, by the doubt's last row.
    widened: BTreeMap<i64, Vec<String>>,
}

impl DoubtfulRanges {
    /// Reads the record, and adds a doubt for any repairs that an earlier release has made since.
    pub(crate) fn load(log: &Connection) -> rusqlite::Result<Self> {
        let mut doubts = Self {
            records: state::get_json(log, DOUBTS)?.unwrap_or_default(),
            widened: state::get_json(log, WIDENED)?.unwrap_or_default(),
        };
        // An earlier release has installed the triggers last. Its repairs left gaps, but did not record the migrated
        // tables. All tables are in doubt from the row at which the record was last complete to the last gap.
        if !is_record_complete(log)? {
            let (_, complete_at) =
                state::get_json::<(i64, i64)>(log, COMPLETE_AT)?.unwrap_or_default();
            let after = complete_at.max(Position::read(log)?.floor);
            let sql =
                "SELECT seq FROM kvwatch_log WHERE seq > ?1 AND tag = ?2 ORDER BY seq DESC LIMIT 1";
            if let Some(gap) = query(log, sql, [after, GAP], |row| row.get(0))?.pop() {
                doubts.push((after, gap, None));
            }
        }
        Ok(doubts)
    }

    /// A doubt about the rows `after + 1..=upto` that no repair has recorded yet. `None` stands for any table.
    pub(crate) fn pending(
        after: i64,
        upto: i64,
        tables: Option<Vec<String>>,
        widened: Vec<String>,
    ) -> Self {
        Self {
            records: vec![(after, upto, tables)],
            widened: BTreeMap::from([(upto, widened)]),
        }
    }

    /// Puts all rows since the last check in doubt. The last row must end a revision.
    pub(crate) fn add(
        &mut self,
        log: &Connection,
        ends: &Ends,
        migrated: Migrated,
    ) -> rusqlite::Result<()> {
        let Position { floor, last } = Position::read(log)?;
        // If the side file was deleted, or a restore has undone the checked row, no check counts. The doubt then covers
        // the whole log.
        let checked = last_checked(log, ends)?.unwrap_or(floor);
        match migrated {
            Migrated::Any => self.push((checked, last, None)),
            Migrated::Only { tables, widened } => {
                self.push((checked, last, Some(tables)));
                self.widened.insert(last, widened);
            }
            // After a scratch table was created and dropped, for example, the logged rows are still correct. The repair's
            // gap reports any changes that are missing.
            Migrated::Unwatched => {}
        }
        Ok(())
    }

    /// Stores the record as complete. A transaction loads it before it replaces the triggers, and stores it afterwards.
    pub(crate) fn store(mut self, log: &Connection) -> rusqlite::Result<()> {
        let Position { floor, last } = Position::read(log)?;
        // No reader can reach a range that the retention has trimmed, so its doubt can go.
        self.records.retain(|(_, upto, _)| *upto > floor);
        let is_recorded = |last: &i64| self.records.iter().any(|(_, upto, _)| upto == last);
        self.widened
            .retain(|last, tables| !tables.is_empty() && is_recorded(last));
        state::set_json(log, DOUBTS, &self.records)?;
        state::set_json(log, WIDENED, &self.widened)?;
        state::set_json(
            log,
            COMPLETE_AT,
            &(state::get::<i64>(log, "installed")?, last),
        )
    }

    fn push(&mut self, record: Record) {
        self.records.push(record);
        // Many migrations within the retention would make the record grow without bound. Dropping a doubt would deliver
        // its rows, so merge the oldest two into one doubt about all tables.
        if self.records.len() > MAX_DOUBTS {
            let (oldest, ..) = self.records.remove(0);
            let (after, _, tables) = &mut self.records[0];
            *after = oldest.min(*after);
            *tables = None;
        }
    }

    /// The last doubtful row for a table, whose name may have any case.
    pub(crate) fn last_of(&self, table: &str) -> Option<i64> {
        let has_table =
            |tables: &Vec<String>| tables.iter().any(|name| name.eq_ignore_ascii_case(table));
        let last = self
            .records
            .iter()
            .rfind(|(_, _, tables)| tables.as_ref().is_none_or(has_table));
        last.map(|(_, upto, _)| *upto)
    }

    /// Returns the last row of the newest doubt that withholds any of the rows `first..=last` from a watcher of `keys`.
    /// `None` means that the rows may be delivered.
    ///
    /// It does not matter which tables the rows belong to. If `a` was dropped, a watcher of `a` and `b` must get its lag
    /// before it gets later changes of `b`.
    pub(crate) fn withheld_until(
        &self,
        first: i64,
        last: i64,
        keys: Option<&Selector>,
        backlog: Backlog,
    ) -> Option<i64> {
        // The program has set `doubtful_backlog(true)`, and accepts old names. The repair's gap still causes a lag.
        if backlog == Backlog::All {
            return None;
        }
        // After `ADD COLUMN`, the old triggers still log the other columns correctly.
        let is_delivered = |upto: &i64, table: &String| {
            let widened = self.widened.get(upto);
            backlog == Backlog::Widened && widened.is_some_and(|tables| tables.contains(table))
        };
        let concerns = |upto: &i64, tables: &Option<Vec<String>>| match (tables, keys) {
            (Some(tables), Some(keys)) => tables
                .iter()
                .any(|table| may_match(keys, table) && !is_delivered(upto, table)),
            // Either the doubt covers all tables, or the reader is the follower, which publishes all keys.
            _ => true,
        };
        let recent = self.records.iter().rev();
        recent
            .take_while(|(_, upto, _)| *upto >= first)
            .find(|(after, upto, tables)| *after < last && concerns(upto, tables))
            .map(|(_, upto, _)| *upto)
    }
}

/// Whether the record covers the last installation of the triggers.
///
/// Every installation gives the catalog a new number, but only a release that records doubts copies that number in
/// [`DoubtfulRanges::store`]. If the numbers differ, an earlier release has installed the triggers since.
pub(crate) fn is_record_complete(log: &Connection) -> rusqlite::Result<bool> {
    let complete_at = state::get_json::<(i64, i64)>(log, COMPLETE_AT)?;
    let installed = state::get(log, "installed")?;
    Ok(complete_at.is_some_and(|(number, _)| Some(number) == installed))
}

/// Returns the last checked row, if the log still has it. The mark must match, because a restore may reuse the number.
fn last_checked(log: &Connection, ends: &Ends) -> rusqlite::Result<Option<i64>> {
    Ok(match state::get_json(ends.connection(), CHECKED)? {
        Some((seq, mark)) if state::mark(log, seq)? == Some(mark) => Some(seq),
        _ => None,
    })
}

/// Records that a check has passed in a committed snapshot whose last row is `last`.
pub(crate) fn note_checked(ends: &Ends, last: End) -> rusqlite::Result<()> {
    ends.write(
        || match state::get_json::<(i64, i64)>(ends.connection(), CHECKED)? {
            // Another follower has already checked at least this far.
            Some((seq, _)) if seq >= last.seq => Ok(()),
            _ => state::set_json(ends.connection(), CHECKED, &(last.seq, last.mark)),
        },
    )
}

/// Forgets a check of rows that a restore has undone, because it would keep later checks from being noted.
pub(crate) fn forget_undone_check(log: &Connection, ends: &Ends) -> rusqlite::Result<()> {
    match last_checked(log, ends)? {
        Some(_) => Ok(()),
        None => ends.write(|| state::unset(ends.connection(), CHECKED)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::key::table;

    #[test]
    fn merging_forgets_no_doubt() {
        let mut doubts = DoubtfulRanges::default();
        for nth in 0..300 {
            doubts.push((10 * nth, 10 * nth + 5, Some(vec![format!("t{nth}")])));
        }
        assert_eq!(doubts.records.len(), MAX_DOUBTS);
        let end = |first, last, keys: Option<&Selector>| {
            doubts.withheld_until(first, last, keys, Backlog::Widened)
        };
        for nth in 0..300 {
            let keys = table(&format!("t{nth}"));
            for row in [10 * nth + 1, 10 * nth + 5] {
                assert!(end(row, row, Some(&keys)).is_some(), "{row}");
            }
        }
        assert_eq!(end(2_986, 2_990, None), None);
        assert_eq!(end(2_991, 2_991, Some(&table("other"))), None);
    }
}
