//! Following the log: it ends revisions, and publishes them.

use std::mem;
use std::time::{Duration, Instant};

use kvwatch::source::{Freshness, Probes, Sink, Update};
use kvwatch::{Hub, PublishErrorKind};
use rusqlite::ErrorCode;
use rusqlite::config::DbConfig;

use crate::capture::choices::Choices;
use crate::capture::state;
use crate::error::{Doing as _, Error};
use crate::file::{self, Identity, Place, dot_lock, migration_lock};
use crate::follow::barrier::Barrier;
use crate::follow::stamps::{Stamps, Turn};
use crate::history::doubts::{self, DoubtPolicy, DoubtfulRanges, Migrated};
use crate::history::ends::{Begun, End};
use crate::history::log::{Limits, LogReader, Read};
use crate::history::replay::LogReplay;
use crate::upkeep::objects::Inspector;
use crate::upkeep::repair::Repairer;

/// The time without a commit after which the WAL is copied into the database. The application does that when it
/// exits, unless a connection of this crate is open.
const AT_REST: Duration = Duration::from_secs(1);
/// A lock that lasts longer makes the source stale. The next step tries again.
const PATIENCE: Duration = Duration::from_secs(1);
/// What is published at once, in whole revisions.
const LIMITS: Limits<'static> = Limits {
    events: 1_024,
    bytes: 1 << 20,
    selector: None,
    prev_values: true,
    policy: DoubtPolicy::WITHHOLD_ALL,
    pending: None,
};
/// The ends of revisions are synced after this time without a new one, and once per second while there are new ones.
const QUIET: Duration = Duration::from_millis(50);
const BUSY: Duration = Duration::from_secs(1);
/// How long changes wait behind a doubtful table, if the program has asked for that table, and if it has not. Each skip
/// makes the table's mirrors read again, so a repair in time is cheaper.
const HOLD_NEEDED: Duration = Duration::from_secs(2);
const HOLD_UNNEEDED: Duration = Duration::from_millis(100);

/// Turns the log of one database into events.
pub(crate) struct Follower {
    log: LogReader,
    replay: LogReplay,
    repairer: Repairer,
    place: Place,
    /// The WAL that the connection has open.
    wal: Option<Identity>,
    /// When to copy the WAL into the database.
    checkpoint: Option<Instant>,
    stamps: Stamps,
    epoch: i64,
    /// The choices of columns that the engine's history obeys.
    choices: Choices,
    /// The end of the last published revision.
    published: End,
    /// The last row of the last sound snapshot, until it is noted beside the database.
    checked: Option<End>,
    /// The last row at each sound check, until it is published.
    probes: Probes<i64>,
    /// The last row before those that wait for a repair.
    proven: i64,
    /// When to skip the rows that wait.
    held_until: Option<Instant>,
    barrier: Option<Barrier>,
    /// Whether the last update was a lag. One migration may cause several.
    is_lagging: bool,
    floor: i64,
    /// SQLite's number for the last commit of others that was followed, and when a commit was last seen.
    version: Option<i64>,
    committed: Instant,
    /// When the first and the last revision were published that no sync has covered yet.
    unsynced: Option<(Instant, Instant)>,
}

/// What a step has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Idle,
    /// Somebody writes.
    Active,
    /// The next step has work to do at once.
    More,
}

impl Follower {
    /// `mark` is that of the row at which the hub starts. It was the last one at the time `noted`.
    pub(crate) fn new(
        log: LogReader,
        replay: LogReplay,
        hub: &Hub,
        repairer: Repairer,
        place: Place,
        mark: i64,
        noted: Freshness,
    ) -> Self {
        let seq = hub.revision().cast_signed();
        let published = End { seq, mark };
        replay.set_published(published, None);
        let mut follower = Self {
            wal: wal_of(&log, &place),
            checkpoint: None,
            log,
            replay,
            epoch: hub.epoch().cast_signed(),
            choices: Choices::default(),
            published,
            checked: (!repairer.is_due()).then_some(published),
            repairer,
            stamps: Stamps::new(place.path()),
            place,
            probes: Probes::default(),
            proven: seq,
            held_until: None,
            barrier: None,
            is_lagging: false,
            floor: 0,
            version: None,
            committed: Instant::now(),
            // The start has ended revisions too.
            unsynced: Some((Instant::now(), Instant::now())),
        };
        follower.probe(seq, noted);
        follower
    }

    /// Puts a [`Barrier`] at the start, whose transaction has left this version of the schema.
    pub(crate) fn add_barrier(&mut self, schema: i64) {
        let barrier = Barrier::after(self.published.seq, Some(schema));
        self.replay
            .set_published(self.published, Some(barrier.doubts()));
        self.barrier = Some(barrier);
    }

    /// Closes every connection to the database.
    pub(crate) fn close(mut self) {
        if let Err(error) = self.note_checked() {
            tracing::warn!(%error, "the next migration puts earlier changes in doubt too");
        }
        self.replay.release();
        if self.place.is_replaced() {
            // SQLite leaves the WAL of a replaced file behind, and the next program would apply it to the new one.
            if let Err(error) = file::checkpoint(&self.log.connection, "TRUNCATE") {
                tracing::warn!(%error, "the WAL of the replaced database is left behind");
            }
        } else if self.is_replaced() || dot_lock::check(self.place.path()).is_err() {
            // The WAL belongs to a program that SQLite does not see, and would be deleted.
            let keep_wal = DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
            _ = self.log.connection.set_db_config(keep_wal, true);
        }
    }

    /// Asks SQLite for commits twice within this bound, whatever the file times say.
    pub(crate) fn check_within(&mut self, stale_after: Duration) {
        self.stamps.idle_pause = stale_after / 2;
    }

    /// Asks SQLite for commits soon, whatever the file times say.
    pub(crate) fn check_soon(&mut self) {
        self.stamps.is_requested = true;
    }

    /// Publishes what was committed since the last step. `is_notified` tells that something was.
    pub(crate) fn step(&mut self, sink: &mut Sink, is_notified: bool) -> Result<Next, Error> {
        let noted = Freshness::now();
        if self.is_replaced() {
            return Err(self.replaced());
        }
        if file::has_wal(&self.log.connection) && file::is_read_only(&self.log.connection) {
            self.log.connection = file::connect(self.place.path())?;
            (self.wal, self.version) = (wal_of(&self.log, &self.place), None);
        }
        if self.held_until.is_some_and(|end| end <= Instant::now()) {
            self.version = None;
        }
        let turn = match is_notified || self.version.is_none() {
            true => Turn::Now,
            false => self.stamps.turn(),
        };
        let next = self.poll(sink, turn, noted)?;
        let is_old =
            |(first, last): (Instant, Instant)| last.elapsed() > QUIET || first.elapsed() > BUSY;
        let must_sync = self.unsynced.is_some_and(is_old);
        if must_sync || self.repairer.is_due() {
            self.note_checked()?;
        }
        if must_sync {
            // Bookmarks above the last end that survives a power cut are refused.
            let synced = self.log.ends.sync(self.floor);
            synced.doing("sync the -kvwatch-ends file")?;
            self.unsynced = None;
        }
        if self.stamps.has_unread() {
            self.committed = Instant::now();
        }
        self.checkpoint().doing("copy the WAL into the database")?;
        let repaired = self.repair();
        if repaired.inspect_err(|error| self.repairer.note_failure(error))? {
            // SQLite does not count the commits of this connection.
            self.version = None;
            return Ok(Next::More);
        }
        Ok(next)
    }

    fn note_checked(&mut self) -> Result<(), Error> {
        let Some(checked) = self.checked.take() else {
            return Ok(());
        };
        doubts::note_checked(&self.log.ends, checked).doing("note the last check of the schema")
    }

    /// Notes that the log had no row after `last` at the time `noted`. That proves nothing if it may lack changes.
    fn probe(&mut self, last: i64, noted: Freshness) {
        if !self.repairer.is_due() && self.repairer.lost_table().is_none() {
            self.probes.push(last, noted);
        }
    }

    /// The start of the last check whose findings are published, unless it was taken before.
    pub(crate) fn take_proof(&mut self) -> Option<Freshness> {
        self.probes.take(self.published.seq)
    }

    /// Sets the status from the last check.
    pub(crate) fn report(&self, sink: &mut Sink) {
        if self.repairer.has_failed() {
            // The status has the cause, such as a full disk.
            return;
        }
        if self.repairer.is_due() && migration_lock::is_held(&self.log.connection) {
            sink.behind("the triggers are suspended for a migration");
        } else if self.repairer.is_due() {
            sink.behind("the triggers are outdated, and are renewed once the database is quiet");
        } else if let Some(lost) = self.repairer.lost_table() {
            sink.behind(Error::from(lost));
        } else {
            sink.live();
        }
    }

    /// Whether the database or its WAL is another file by now. A program that locks by directory removes the WAL when
    /// it exits, whoever has it open.
    fn is_replaced(&self) -> bool {
        self.place.is_replaced() || self.wal != wal_of(&self.log, &self.place)
    }

    /// Makes a plain copy of the file whole, once it is at rest. A passive checkpoint blocks no transaction.
    fn checkpoint(&mut self) -> rusqlite::Result<()> {
        // A checkpoint here would make short readers look like a migration to `Repairer::begin_alone`, which checkpoints too.
        let is_due = |at: &mut Instant| *at <= Instant::now() && !self.repairer.awaits_rest();
        if self.checkpoint.take_if(is_due).is_none() || file::is_read_only(&self.log.connection) {
            return Ok(());
        }
        let result = file::checkpoint(&self.log.connection, "PASSIVE");
        if result != Ok(true) {
            self.checkpoint = Some(Instant::now() + AT_REST);
        }
        result.map(drop)
    }

    /// Returns whether it has repaired anything. Only a repair that is due gets a connection that may write.
    fn repair(&mut self) -> Result<bool, Error> {
        let (log, quiet) = (&self.log, self.committed.elapsed());
        let mut step = |connection: &_| {
            self.repairer
                .step(connection, &log.ends, quiet, self.version)
        };
        match step(&log.connection) {
            Err(Error::Sqlite { source, .. })
                if source.sqlite_error_code() == Some(ErrorCode::ReadOnly) => {}
            repaired => return repaired,
        }
        let repaired = file::write(&log.connection, Duration::ZERO, |writer| {
            Ok(!self.place.is_replaced() && step(writer)?)
        });
        match repaired {
            Err(error) if file::is_locked(&error) => Ok(false),
            repaired => repaired.doing("repair the triggers")?,
        }
    }

    fn poll(&mut self, sink: &mut Sink, turn: Turn, noted: Freshness) -> Result<Next, Error> {
        let doing = "follow the log";
        let patience = match turn {
            Turn::Wait if self.stamps.has_unread() => return Ok(Next::Active),
            Turn::Wait => return Ok(Next::Idle),
            Turn::IfFree => Duration::ZERO,
            Turn::Now => PATIENCE,
        };
        let connection = &self.log.connection;
        let read = || file::data_version(connection);
        let is_free = dot_lock::check(self.place.path());
        let version = match is_free.and_then(|()| file::retry(connection, patience, read)) {
            Err(error) if turn == Turn::IfFree && file::is_locked(&error) => {
                self.stamps.note_write();
                return Ok(Next::Active);
            }
            version => Some(version.doing(doing)?),
        };
        self.stamps.note_read(turn);
        if self.version == version {
            self.probe(self.published.seq, noted);
            return Ok(Next::Idle);
        }
        // After an error, the next step tries again.
        (self.version, self.committed) = (None, Instant::now());
        self.checkpoint = Some(self.committed + AT_REST);
        let next = self.follow(sink, noted);
        file::roll_back(&self.log.connection).doing(doing)?;
        if matches!(next, Ok(Next::Active)) {
            self.version = version;
        }
        next
    }

    fn follow(&mut self, sink: &mut Sink, noted: Freshness) -> Result<Next, Error> {
        let doing = "read the log";
        let held_until = self.held_until.take();
        let (connection, ends) = (&self.log.connection, &self.log.ends);
        let (position, span) = match ends
            .begin(connection, self.published.seq + 1)
            .doing("read the log or write the -kvwatch-ends file")?
        {
            Begun::At(position, span) => (position, span),
            Begun::Diverged => return Err(self.replaced()),
            Begun::Missing => {
                self.repairer.note_missing_log(connection)?;
                return Ok(Next::Active);
            }
        };
        if state::get(connection, "epoch").doing(doing)? != Some(self.epoch)
            || ends.epoch().doing(doing)? != Some(self.epoch)
            || !self.published.is_in(connection).doing(doing)?
        {
            return Err(self.replaced());
        }
        let choices = Choices::load(connection).doing(doing)?;
        if self.choices != choices {
            // Watchers that start earlier then read the log, which leaves the columns out.
            let publisher = sink.publisher().ok_or(Error::Stopped)?;
            let next = publisher.revision() + 1;
            publisher
                .compact(next)
                .expect("the next revision is no future one");
            self.choices = choices;
        }
        let doubtful = match self
            .repairer
            .check(connection, ends, Inspector::default())?
        {
            None => None,
            Some(Migrated::Unwatched) => self.barrier.is_some().then(Default::default),
            Some(Migrated::Only { tables, widened }) => Some((tables, widened)),
            Some(Migrated::Any) => return Ok(Next::Active),
        };
        if let Some((tables, widened)) = doubtful {
            if self.published.seq < position.last {
                self.hold(sink, tables, widened, position.last, held_until)?;
            }
            return Ok(Next::Active);
        }
        self.probe(position.last, noted);
        if self.published.seq == position.last {
            return Ok(Next::Active);
        }
        let schema = self.repairer.sound_schema();
        if let Some(barrier) = &mut self.barrier
            && !barrier.passes(&self.log.connection, schema).doing(doing)?
        {
            self.skip(sink, position.last, None)?;
        } else {
            let read = self.log.read(&span, position.floor, &LIMITS).doing(doing)?;
            let (Read::Changes(_, upto) | Read::Missing(upto)) = read;
            self.publish(sink, upto, self.update(read), None)?;
        }
        self.proven = self.published.seq;
        self.floor = position.floor;
        if self.published.seq < position.last {
            return Ok(Next::More);
        }
        self.checked = Some(self.published);
        Ok(Next::Active)
    }

    /// Holds the rows up to `last` back for the repair of the `doubtful` tables. If that is late and other needed tables have
    /// changed, it skips the rows. Each watcher then reads the log, and gets its changes or a lag.
    fn hold(
        &mut self,
        sink: &mut Sink,
        doubtful: Vec<String>,
        widened: Vec<String>,
        last: i64,
        until: Option<Instant>,
    ) -> Result<(), Error> {
        let now = Instant::now();
        // The log mixes all tables, so changes of other tables wait behind the doubtful rows. Each skip delivers them together,
        // but gives the migrated table's consumers another lag. Wait longer if this program has such consumers.
        let limit = if self.barrier.is_some() || self.repairer.needs_any(&doubtful) {
            HOLD_NEEDED
        } else {
            HOLD_UNNEEDED
        };
        let until = until.unwrap_or(now + limit);
        if now < until {
            self.held_until = Some(until);
            return Ok(());
        }
        let mut changed = self
            .log
            .tables_after(self.published.seq)
            .doing("read the log")?;
        changed.retain(|table| !doubtful.contains(table));
        if !self.repairer.needs_any(&changed) {
            return Ok(());
        }
        let pending = DoubtfulRanges::pending(self.proven, last, Some(doubtful), widened);
        self.skip(sink, last, Some(pending))
    }

    /// Publishes a lag in place of all unread rows. `last` is the last row of the checked snapshot.
    fn skip(
        &mut self,
        sink: &mut Sink,
        last: i64,
        pending: Option<DoubtfulRanges>,
    ) -> Result<(), Error> {
        if let Some(barrier) = &mut self.barrier {
            // The barrier stays closed if publishing fails.
            *barrier = Barrier::after(last, None);
        }
        self.publish(sink, last, Update::Lost(last.unsigned_abs()), pending)?;
        if let Some(barrier) = &mut self.barrier {
            *barrier = Barrier::after(last, self.repairer.sound_schema());
        }
        Ok(())
    }

    /// Ends the read transaction, and publishes an update that reaches the row `seq`.
    fn publish(
        &mut self,
        sink: &mut Sink,
        seq: i64,
        update: Update,
        pending: Option<DoubtfulRanges>,
    ) -> Result<(), Error> {
        let doing = "read the log";
        let mark = state::mark(&self.log.connection, seq).doing(doing)?;
        // Publishing may wait for the dispatcher, and writers must not.
        file::roll_back(&self.log.connection).doing(doing)?;
        let published = End {
            seq,
            mark: mark.unwrap_or_default(),
        };
        let pending = self.barrier.as_ref().map(Barrier::doubts).or(pending);
        self.replay.set_published(published, pending);
        let was_lagging = mem::replace(&mut self.is_lagging, matches!(update, Update::Lost(_)));
        if self.is_lagging && !was_lagging {
            tracing::warn!(
                "the schema or the triggers changed, or changes exceeded the limits of the log: watchers must read \
                 the rows again. The database itself has lost nothing"
            );
        }
        sink.apply(update).map_err(|kind| refused(&kind))?;
        self.published = published;
        let now = Instant::now();
        self.unsynced = Some((self.unsynced.map_or(now, |(first, _)| first), now));
        Ok(())
    }

    fn update(&self, read: Read) -> Update {
        match read {
            Read::Changes(mut transactions, upto) => {
                let upto = upto.unsigned_abs();
                if transactions.last().is_none_or(|last| last.0 < upto) {
                    // The revision is reached, though nothing is left of it.
                    transactions.push((upto, Vec::new()));
                }
                Update::Transactions(transactions)
            }
            Read::Missing(upto) => Update::Lost(upto.unsigned_abs()),
        }
    }

    fn replaced(&self) -> Error {
        let published = self.published.seq.unsigned_abs();
        Error::Replaced { published }
    }
}

fn wal_of(log: &LogReader, place: &Place) -> Option<Identity> {
    let has_wal = !file::is_read_only(&log.connection);
    has_wal.then(|| Identity::of(&file::beside(place.path(), "-wal")))?
}

fn refused(kind: &PublishErrorKind) -> Error {
    tracing::error!(%kind, "the engine refused the changes of the log");
    Error::Stopped
}
