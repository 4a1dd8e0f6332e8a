//! The epochs of a log: which revisions of earlier followers still hold after a restore or a power cut.

use kvwatch::{Bookmark, Builder, Hub, Lineage, Publisher};
use rusqlite::Connection;

use crate::ends::Ends;
use crate::error::{Doing as _, Error};
use crate::positions;
use crate::state::{self, Position};

/// Whether the log has an epoch whose revisions all still hold.
pub(crate) fn is_epoch_open(log: &Connection, ends: &Ends) -> rusqlite::Result<bool> {
    let epoch = state::get::<i64>(log, "epoch")?;
    Ok(epoch.is_some() && epoch == ends.epoch()? && ends.fit(log)?)
}

/// The last revision of earlier followers that the log still has, with the ends of those before it.
pub(crate) fn recover(log: &Connection, ends: &Ends) -> rusqlite::Result<i64> {
    let Position { floor, last } = Position::read(log)?;
    let migrated = state::get(log, "migrated")?.unwrap_or(0);
    // Bookmarks below the floor get a lag or a refusal anyway. The floor itself may be a new row.
    let mut survived = ends.recover(log)?.max(floor - 1).max(migrated);
    // A restored log may have rows again whose ends were forgotten. Their revisions would merge.
    let mut forgotten = ends.floor()?.min(last);
    // A position in the database was committed after its revision, so it tells of an end even in a bare backup.
    for position in positions::inside(log)?.into_values() {
        let end = position.revision.cast_signed();
        if (floor..=last).contains(&end) && state::is_kept(log, position)? {
            ends.restore(log, end)?;
            (survived, forgotten) = (survived.max(end), forgotten.min(end));
        }
    }
    state::set(log, "floor", floor.max(forgotten))?;
    Ok(survived)
}

/// Builds the engine. It begins an epoch after the revision that `survived`, or joins that of other followers.
pub(crate) fn continue_log(
    log: &Connection,
    ends: &Ends,
    engine: Builder,
    survived: Option<i64>,
) -> Result<(Publisher, Hub), Error> {
    let doing = "begin an epoch";
    let mut epochs = state::kept_epochs(log).doing(doing)?;
    let lineage = |epochs: &[Bookmark]| -> Lineage {
        let epochs: Vec<String> = epochs.iter().map(Bookmark::to_string).collect();
        epochs.join(" ").parse().unwrap_or_default()
    };
    let Some(survived) = survived else {
        let epoch = state::get::<i64>(log, "epoch").doing(doing)?;
        epochs.pop();
        let engine = engine.epoch(epoch.unwrap_or_default().cast_unsigned());
        return Ok(engine.continues(lineage(&epochs)).spawn()?);
    };
    // A backup may be from between a restore and the next start, and so not know where its epoch was cut. Its own
    // positions still hold.
    let cuts = state::kept_epochs(ends.connection()).doing(doing)?;
    let positions = positions::inside(log).doing(doing)?;
    for kept in &mut epochs {
        let is_own = |it: &&Bookmark| it.epoch == kept.epoch;
        // Ends that have other epochs cannot vouch for this one.
        let unknown = if cuts.is_empty() { kept.revision } else { 0 };
        let cut = cuts.iter().find(is_own).map_or(unknown, |it| it.revision);
        let held = positions.values().filter(is_own).map(|it| it.revision);
        let cut = held.fold(cut, u64::max);
        kept.revision = kept.revision.min(cut).min(survived.unsigned_abs());
    }
    let (publisher, hub) = engine.continues(lineage(&epochs)).spawn()?;
    state::set(log, "lineage", hub.lineage().to_string()).doing(doing)?;
    state::set(log, "epoch", hub.epoch().cast_signed()).doing(doing)?;
    ends.open_epoch(&hub).doing(doing)?;
    Ok((publisher, hub))
}
