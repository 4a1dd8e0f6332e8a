//! The loop that polls a database, and publishes how its tables have changed.
//!
//! Reading the tables is slow, so each poll first checks the files.
//!
//! - A *poll* fetches the [`Version`]: SQLite's own counters, and the sizes and times of the files. It takes no lock.
//! - A *read* copies the tables, compares them with the last state, and publishes the difference as one revision.
//! - The [`Evidence`] says whether an unchanged version proves that the last read is still current.
//! - The [`Schedule`] decides when to read: once after a change, and repeatedly while the evidence is too weak.
//! - A *search* scans the WAL for the commit of a writer that was killed before it could update the counters.
//!
//! For example:
//!
//! ```text
//! poll 1  The version is new, so a read is due. It publishes revision 8.
//! poll 2  The version is the same, and its counter proves that revision 8 is current. The source is fresh without a read.
//! poll 3  The version is new, but the schedule still rests after the last read. The poll proves nothing, so the source ages.
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvwatch::Revision;
use kvwatch::source::{Freshness, Sink, Update};

use super::schedule::{Read, Schedule};
use super::tables::Tables;
use crate::error::{Error, LostTable};
use crate::file::headers::Sweeper;
use crate::file::is_locked;
use crate::file::version::{Evidence, Version};
use crate::follow::latest::Latest;
use crate::follow::running::{give_up, reset};
use crate::row::key::tables;

/// How long a read waits for a writer's lock. A later poll tries again.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);
/// How long reads must meet a lock before it makes a live source stale. The bound on the age holds meanwhile.
const STALE_AFTER_LOCKED: Duration = Duration::from_secs(5);

pub(super) struct Poller {
    pub(super) tables: Tables,
    /// The last published state and its revision, which mirrors read too.
    pub(super) latest: Arc<Latest>,
    pub(super) interval: Duration,
    pub(super) stale_after: Option<Duration>,
    pub(super) schedule: Schedule,
    /// The version at the last poll. `None` if the file was missing.
    pub(super) version: Option<Version>,
    /// The last version whose counter has proved a revision current.
    pub(super) proven: Option<(Version, Revision)>,
    /// Set by a caller that waits for a fresh state, which brings a repeated read forward.
    pub(super) wants_proof: Arc<AtomicBool>,
    pub(super) last_search: Option<Search>,
    /// Closes the descriptors of deleted files, which polls would otherwise keep open.
    pub(super) sweeper: Sweeper,
}

/// The result of searching a WAL for a commit that its index lacks.
pub(super) struct Search {
    version: Version,
    has_commit: bool,
}

impl Poller {
    /// Polls until the source is closed, or until an error that no retry fixes.
    pub(super) fn run(mut self, mut sink: Sink) {
        // The start of the current run of locked reads.
        let mut locked_since = None;
        while !sink.wait(self.interval) {
            // A proof covers only the commits before this moment.
            let noted = Freshness::now();
            self.sweeper.sweep();
            let has_changed = self.update_version();
            let result = if self.is_read_due(has_changed) {
                self.read(&mut sink)
            } else if self.confirm_current() {
                Ok(())
            } else {
                // A later poll will read. Without a new proof, the source ages until then.
                continue;
            };
            if matches!(&result, Err(Error::Sqlite { source, .. }) if is_locked(source)) {
                // Each commit to a rollback journal locks readers out, so a brief lock is no failure.
                let since = *locked_since.get_or_insert_with(Instant::now);
                if since.elapsed() < STALE_AFTER_LOCKED && sink.source().status().is_live() {
                    continue;
                }
            } else {
                locked_since = None;
            }
            match result {
                Ok(()) => self.report(&mut sink, noted),
                // The schedule decides when to try again.
                Err(error) if error.is_retryable() => _ = sink.failed(error),
                Err(error) => {
                    reset(&mut sink, error);
                    return give_up(sink);
                }
            }
        }
    }

    /// Fetches the version, and returns whether the database may have changed since the last poll.
    fn update_version(&mut self) -> bool {
        let version = Version::read(&self.tables.path).ok();
        let has_changed = match (&version, &self.version) {
            (Some(new), Some(old)) => !new.has_commits_of(old),
            // A file that appears or vanishes has changed.
            (new, old) => new != old,
        };
        self.version = version;
        has_changed
    }

    /// Tells the schedule about this poll, and returns its decision.
    fn is_read_due(&mut self, has_changed: bool) -> bool {
        // Each reader rebuilds the index of a killed writer's WAL, which changes the version for a moment. Its return to the
        // proven version must not look like a commit, or two followers would keep each other reading.
        if let Some((proven, revision)) = &self.proven
            && self.version.as_ref() == Some(proven)
            && self.latest.get().0 == *revision
        {
            self.schedule.cancel();
            return false;
        }
        let now = Instant::now();
        if self.wants_proof.swap(false, Ordering::Relaxed) {
            self.schedule.hasten(now);
        }
        let version = self.version.as_ref();
        let has_wal = version.is_some_and(|version| version.stamp.has_wal());
        self.schedule.is_due(now, has_changed, has_wal)
    }

    /// Returns whether the last read has every commit. Schedules a read if a killed writer may have left another.
    ///
    /// Searching the WAL of a large transaction is slow. A search cannot resume either, because after a rollback, a
    /// commit may replace any frame. It therefore comes last, and runs once per version.
    fn confirm_current(&mut self) -> bool {
        if !self.schedule.is_current() {
            return false;
        }
        // The death of a writer changes no file, so each poll asks again.
        if let Some(version) = &self.version
            && self.current_search().is_none()
            && version.may_recover()
        {
            let start = Instant::now();
            let has_commit = version.may_have_unindexed_commit();
            self.schedule.note_search(start.elapsed(), has_commit);
            self.last_search = Some(Search {
                version: version.clone(),
                has_commit,
            });
            // The next reader recovers that commit, so the counter has proved nothing.
            if has_commit {
                self.proven = None;
                return false;
            }
        }
        true
    }

    /// The last search, unless the version has changed since.
    fn current_search(&self) -> Option<&Search> {
        let search = self.last_search.as_ref()?;
        (self.version.as_ref() == Some(&search.version)).then_some(search)
    }

    /// The evidence that an unchanged version gives.
    fn evidence(&self) -> Evidence {
        // No counter shows the commit of a killed writer.
        if self
            .current_search()
            .is_some_and(|search| search.has_commit)
        {
            return Evidence::Nothing;
        }
        self.version
            .as_ref()
            .map_or(Evidence::Nothing, Version::evidence)
    }

    /// Reports that every commit before the time `noted` is published, or else the first missing table.
    pub(super) fn report(&self, sink: &mut Sink, noted: Freshness) {
        if let Some(table) = self.latest.get().1.missing.first() {
            return sink.behind(Error::from(LostTable::missing(table)));
        }
        // One poll notices a write, and the next may read it.
        let proof = noted
            .with_cycle(self.interval.saturating_mul(2))
            .with_cycle(self.schedule.cycle());
        sink.fresh(proof.with_stale_after(self.stale_after));
        sink.live();
    }

    /// Reads and publishes, and tells the schedule how long that took and what it proves.
    fn read(&mut self, sink: &mut Sink) -> Result<(), Error> {
        let start = Instant::now();
        let result = self.publish_changes(sink);
        let evidence = self.evidence();
        if result.is_ok() && evidence == Evidence::Counter {
            self.proven = self.version.clone().zip(Some(self.latest.get().0));
        }
        self.schedule.note_read(Read {
            start,
            duration: start.elapsed(),
            evidence: result.is_ok().then_some(evidence),
        });
        result
    }

    /// Reads the tables, and publishes their changes as one revision.
    fn publish_changes(&mut self, sink: &mut Sink) -> Result<(), Error> {
        let snapshot = self.tables.copy(LOCK_TIMEOUT)?;
        let (_, old) = self.latest.get();
        let difference = self.tables.compare(snapshot, &old)?;
        // These tables were dropped or have returned since the last read.
        let mut gone_or_back = self.tables.names.clone();
        gone_or_back
            .retain(|table| old.missing.contains(table) != difference.missing.contains(table));
        // While this reference exists, `apply` would have to copy the whole state.
        drop(old);
        // A mirror that has seen a revision must be able to read it, so the state changes first.
        let Some((revision, changes)) = self.latest.apply(difference) else {
            // The commits have changed no watched row.
            return Ok(());
        };
        let published = match tables(&gone_or_back) {
            // The watchers of those tables get a lag, and all others get their events.
            Some(keys) => {
                let publisher = sink.publisher().ok_or(Error::Stopped)?;
                publisher
                    .publish_incomplete(revision, changes, keys)
                    .map(drop)
            }
            None => sink.apply(Update::Transactions(vec![(revision, changes)])),
        };
        published.map_err(|_| Error::Stopped)
    }
}
