//! The recovery at a follower's start: it reads the evidence, [decides](decide), and then writes.
//!
//! The *open* epoch is the one in which followers run. The *lineage* lists the epochs, each with its last valid revision.
//! The *evidence* is what the database and the side file record about both.
//!
//! For example, a follower publishes revisions 5 and 9 in epoch 1, and a backup from revision 5 is then restored. The next
//! start begins epoch 2, and cuts epoch 1 at revision 5. The bookmark `1-5` resumes. `1-9` is refused, even once the log
//! has a new row 9.
//!
//! All of it runs within the write transaction of the start. The side file commits first, in one transaction. If the
//! start fails before that, the evidence is unchanged. If it fails later, the files name different epochs, so followers
//! stop and the next start begins another epoch.

mod decision;

use kvwatch::{Bookmark, Builder, Hub, Publisher};
use rusqlite::Connection;

use self::decision::{Evidence, History, decide};
use crate::capture::state::{self, Position};
use crate::error::{Doing as _, Error};
use crate::history::ends::Ends;
use crate::history::positions;

/// Reads the evidence. Call it before the start appends rows, which may take the numbers of lost ones.
pub(crate) fn evidence(log: &Connection, ends: &Ends) -> rusqlite::Result<Evidence> {
    let history = |file, floor: i64| -> rusqlite::Result<_> {
        Ok(History {
            epoch: state::get(file, "epoch")?.map(i64::cast_unsigned),
            lineage: state::kept_epochs(file)?,
            floor: floor.unsigned_abs(),
        })
    };
    let Position { floor, last } = Position::read(log)?;
    Ok(Evidence {
        log: history(log, floor)?,
        side: history(ends.connection(), ends.floor()?)?,
        last_row: last.unsigned_abs(),
        migrated: state::get(log, "migrated")?.map_or(0, i64::unsigned_abs),
        positions: positions::inside(log)?.into_values().collect(),
        has_last_end: ends.last_end()?.is_in(log)?,
        shared_end: ends.last_in(log)?.unsigned_abs(),
    })
}

/// Builds the engine. It joins the epoch of other followers, or begins one and records it in both files.
pub(crate) fn continue_log(
    log: &Connection,
    ends: &Ends,
    engine: Builder,
    evidence: &Evidence,
) -> Result<(Publisher, Hub), Error> {
    let spawn = |engine: Builder, earlier: &[Bookmark]| {
        let earlier = Vec::from_iter(earlier.iter().map(Bookmark::to_string)).join(" ");
        engine
            .continues(earlier.parse().unwrap_or_default())
            .spawn()
    };
    let Some(recovery) = decide(evidence) else {
        // Other followers run and nothing is lost, so join their epoch. The lineage ends with that epoch,
        // and the engine needs only the entries before it.
        let History { epoch, lineage, .. } = &evidence.log;
        let earlier = &lineage[..lineage.len().saturating_sub(1)];
        return Ok(spawn(engine.epoch(epoch.unwrap_or_default()), earlier)?);
    };
    let (publisher, hub) = spawn(engine, &recovery.lineage)?;
    let floor = recovery.floor.cast_signed();
    let record = |file, floor: i64| {
        state::set(file, "epoch", hub.epoch().cast_signed())?;
        state::set(file, "lineage", hub.lineage().to_string())?;
        state::set(file, "floor", floor)
    };
    let write = || {
        // Rows that the start has appended may have trimmed the log. The side file must not count on their commit.
        record(log, floor.max(Position::read(log)?.floor))?;
        record(ends.connection(), floor)?;
        ends.truncate(recovery.last_end.cast_signed())?;
        let mut new_ends = recovery.new_ends.iter();
        new_ends.try_for_each(|end| ends.extend(log, floor, end.cast_signed()))
    };
    ends.write(write).doing("begin an epoch")?;
    Ok((publisher, hub))
}
