//! Repairing the triggers of a followed database, once a migration has come to rest.
//!
//! This is the only write of a running follower. It would make a transaction fail that has read before it and
//! writes after it, as those of migrations do. The repair therefore waits until nobody commits or reads.

use std::mem::{self, discriminant};
use std::slice;
use std::time::{Duration, Instant};

use kvwatch::Hub;
use rusqlite::Connection;

use crate::capture::catalog::Catalog;
use crate::capture::choices::{self, Choices};
use crate::capture::dropped;
use crate::capture::settings::Settings;
use crate::capture::state::{self, Health};
use crate::error::{Doing as _, Error, LostTable};
use crate::file::{self, headers, migration_lock};
use crate::history::doubts::{DoubtfulRanges, Migrated};
use crate::history::ends::Ends;
use crate::upkeep::objects::Inspector;
use crate::upkeep::{check, install};

/// Commits put a repair off for at most so many delays after a change of the schema.
const DESPITE_COMMITS: u32 = 10;
/// After so many delays, readers of a WAL no longer put it off, because one may stay for ever.
const DESPITE_READERS: u32 = 60;
/// A schema change restarts these waits only within this many delays, because migrations may never end.
const RENEWABLE: u32 = 60;
/// Writers fail while the log is missing, so that repair waits only for this part of the delay.
const URGENT: u32 = 10;
/// The pause after a failed repair. Each attempt takes the write lock from the application.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The byte of `-shm` that a reader locks if it needs nothing from the WAL: <https://sqlite.org/walformat.html#wal_locks>.
const READ_LOCK_0: u64 = 123;

#[derive(Debug)]
pub(crate) struct Repairer {
    delay: Duration,
    /// The version of the schema that was checked last, and when the waits began.
    schema: Option<i64>,
    changed: Instant,
    /// How long commits have put the repair off since `changed`, as of the last step.
    postponed: Duration,
    last_step: Instant,
    due: Option<Due>,
    /// When the repair became due.
    outdated: Instant,
    /// When the due repair last failed for another reason than a lock.
    failed: Option<Instant>,
    /// The [`file::data_version`] at which the repair last ran its checkpoints.
    checkpointed: Option<i64>,
    /// A checked catalog that is to be noted beside the database, with the number of the installed one.
    checked: Option<(Catalog, i64)>,
    /// The result of that check.
    migrated: Option<Migrated>,
    /// The tables that the program has asked for. If there are none, it needs all.
    needed: Vec<String>,
    /// The needed tables that are lost even if a migration has dropped them on purpose.
    named: Vec<String>,
    /// The dropped tables that count as empty.
    dropped: Vec<String>,
    /// A needed table that the last sound schema lacks.
    lost: Option<LostTable>,
    /// What a rebuilt log continues with.
    settings: Settings,
    epoch: i64,
    lineage: String,
}

/// What a repair has to replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// The triggers, once a suspension has ended at this time since 1970.
    Triggers(Duration),
    Log,
}

impl Repairer {
    pub(crate) fn new(
        delay: Duration,
        settings: Settings,
        needed: Vec<String>,
        named: Vec<String>,
        hub: &Hub,
    ) -> Self {
        Self {
            delay,
            schema: None,
            changed: Instant::now(),
            postponed: Duration::ZERO,
            last_step: Instant::now(),
            due: None,
            outdated: Instant::now(),
            failed: None,
            checkpointed: None,
            checked: None,
            migrated: None,
            needed,
            named,
            dropped: Vec::new(),
            lost: None,
            settings,
            epoch: hub.epoch().cast_signed(),
            lineage: hub.lineage().to_string(),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Whether the triggers are outdated and not suspended.
    pub(crate) fn awaits_rest(&self) -> bool {
        matches!(self.due, Some(Due::Triggers(end)) if end <= install::now())
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Postpones the next attempt, unless this one has only met a lock.
    pub(crate) fn note_failure(&mut self, error: &Error) {
        let is_locked = matches!(error, Error::Sqlite { source, .. } if file::is_locked(source));
        if self.is_due() && !is_locked {
            self.failed = Some(Instant::now());
        }
    }

    /// The version of the schema at the last check, unless it needs a repair.
    pub(crate) fn sound_schema(&self) -> Option<i64> {
        self.schema.filter(|_| !self.is_due())
    }

    /// Whether the program has asked for one of these tables.
    pub(crate) fn needs_any(&self, tables: &[String]) -> bool {
        tables
            .iter()
            .any(|table| self.needed.is_empty() || self.needed.contains(table))
    }

    pub(crate) fn lost_table(&self) -> Option<LostTable> {
        self.lost.clone()
    }

    /// Checks the schema if it has changed, within a read transaction. Returns what has been migrated.
    pub(crate) fn check(
        &mut self,
        log: &Connection,
        ends: &Ends,
        mut inspector: Inspector,
    ) -> Result<Option<Migrated>, Error> {
        let doing = "check the triggers";
        let schema = Some(state::schema_version(log).doing(doing)?);
        if self.schema == schema && self.due != Some(Due::Log) {
            return Ok(self.migrated.clone());
        }
        if Health::check(log).doing(doing)? != Health::Intact {
            self.note_missing_log(log)?;
            return Ok(Some(Migrated::Any));
        }
        self.settings = Settings::load(log).doing(doing)?;
        let migrated = check::migrated(log, ends, &mut inspector)?;
        if migrated.is_none() {
            self.note_dropped(dropped::except(log, &self.named).doing(doing)?);
            self.lost =
                check::lost_table(log, inspector.inspect(log)?, &self.needed, &self.dropped)?;
            let installed = state::get(log, "installed").doing(doing)?;
            self.checked = Some(Catalog::read(log).doing(doing)?).zip(installed);
            self.schema = schema;
            self.due = None;
            self.failed = None;
        } else {
            let suspended = install::suspended_for(log).doing(doing)?;
            let end = suspended.map(|left| install::now().saturating_add(left));
            self.note(schema, Due::Triggers(end.unwrap_or_default()));
        }
        self.migrated = migrated;
        Ok(self.migrated.clone())
    }

    /// Warns once of each needed table that counts as empty.
    fn note_dropped(&mut self, dropped: Vec<String>) {
        for table in &dropped {
            if !self.dropped.contains(table) && self.needs_any(slice::from_ref(table)) {
                tracing::warn!(
                    "a migration has dropped table `{table}`, so it counts as empty. If it will not return, unwatch it \
                     with `kvwatch remove FILE --table NAME`"
                );
            }
        }
        self.dropped = dropped;
    }

    pub(crate) fn note_missing_log(&mut self, log: &Connection) -> Result<(), Error> {
        let schema = Some(state::schema_version(log).doing("check the triggers")?);
        if self.schema != schema || self.due != Some(Due::Log) {
            self.note(schema, Due::Log);
        }
        Ok(())
    }

    /// Notes a version of the schema that needs a repair.
    fn note(&mut self, schema: Option<i64>, due: Due) {
        let now = Instant::now();
        if self.due.as_ref().map(discriminant) != Some(discriminant(&due)) {
            self.outdated = now;
        }
        // A missing log is urgent, so its wait restarts only within one delay.
        let renewable = if due == Due::Log { 1 } else { RENEWABLE };
        // Each step of a migration restarts the waits. That stops after a minute by default, or endless migrations would prevent the repair.
        if now - self.outdated <= self.delay.saturating_mul(renewable) {
            (self.changed, self.last_step) = (now, now);
            self.postponed = Duration::ZERO;
        }
        (self.schema, self.due) = (schema, Some(due));
    }

    /// Repairs what is due, if the time has come. Returns whether it has.
    ///
    /// `quiet` is the time since the last commit, as of the poll that found the [`file::data_version`] `polled`.
    pub(crate) fn step(
        &mut self,
        log: &Connection,
        ends: &Ends,
        quiet: Duration,
        polled: Option<i64>,
    ) -> Result<bool, Error> {
        let doing = "repair the triggers";
        if let Some((catalog, installed)) = self.checked.take() {
            let store = || catalog.store_after(ends.connection(), installed);
            ends.write(store).doing(doing)?;
        }
        // Only the delay after each commit counts. Otherwise one long step of a migration would use up the limit, and the repair
        // would begin right after its commit. With a WAL, the next step could then begin to read during the repair, and fail.
        let last_step = mem::replace(&mut self.last_step, Instant::now());
        if quiet < self.delay {
            self.postponed += self.last_step - last_step;
        }
        let rest = self.changed.elapsed();
        let is_overdue = rest >= self.delay.saturating_mul(DESPITE_READERS);
        let is_busy = self.postponed >= self.delay.saturating_mul(DESPITE_COMMITS);
        let is_time = quiet >= self.delay || is_busy || is_overdue;
        let spares_readers = match self.due {
            Some(Due::Log) if rest >= self.delay / URGENT => false,
            _ if self.awaits_rest() && is_time => !is_overdue,
            _ => return Ok(false),
        };
        let is_pausing = self
            .failed
            .is_some_and(|failed| failed.elapsed() < RETRY_AFTER);
        if is_pausing || migration_lock::is_held(log) {
            return Ok(false);
        }
        // A long step may have committed since that poll. Only a busy database is repaired right after a commit.
        let expected = polled.filter(|_| !is_busy && file::has_wal(log));
        // With a rollback journal, the commit would wait for the readers anyway, and keep new ones out meanwhile.
        if !spares_readers && file::has_wal(log) {
            file::in_transaction(log, |log| self.repair(log, ends))?;
        } else if self.begin_alone(log, expected).doing(doing)? {
            file::commit_after(log, |log| self.repair(log, ends))?;
        } else {
            return Ok(false);
        }
        self.schema = None;
        self.due = None;
        self.failed = None;
        Ok(true)
    }

    /// Begins a write transaction, unless another connection is seen to have a transaction open, or has committed since the
    /// `expected` version.
    fn begin_alone(&mut self, log: &Connection, expected: Option<i64>) -> rusqlite::Result<bool> {
        let has_new_commit = || match expected {
            Some(expected) => file::data_version(log).map(|version| version != expected),
            None => Ok(false),
        };
        let begin = || {
            if file::has_wal(log) {
                // After the application's own checkpoint, the next step of a migration takes read lock 0, which no checkpoint
                // reports. After ours, all new readers take it, and short ones may overlap for ever. That lock therefore
                // counts only until our first checkpoint since the last commit. `Follower::checkpoint` pauses until the repair.
                let version = Some(file::data_version(log)?);
                if has_new_commit()? || (self.checkpointed != version && has_reader_past_wal(log)) {
                    return Ok(false);
                }
                self.checkpointed = version;
            }
            // Only a restart tells of the WAL's other readers. It holds the write lock, so the slow part comes before it.
            for mode in ["PASSIVE", "RESTART"] {
                // A long step may commit during a checkpoint. The next step would then run into our write lock.
                if !file::checkpoint(log, mode)? || has_new_commit()? {
                    return Ok(false);
                }
            }
            log.execute_batch("BEGIN EXCLUSIVE")?;
            Ok(true)
        };
        match file::retry(log, Duration::ZERO, begin) {
            Err(error) if file::is_locked(&error) => Ok(false),
            begun => begun,
        }
    }

    fn repair(&self, log: &Connection, ends: &Ends) -> Result<(), Error> {
        let doing = "create the log again";
        match Health::check(log).doing(doing)? {
            Health::Intact => install::repair(log, ends),
            // The next poll finds that the file was replaced.
            Health::OtherFormat(_) => Ok(()),
            Health::Missing => {
                let (known, copy) = (self.settings.clone(), Choices::copy_of(log)?);
                let known = install::rebuild(log, ends, known, &copy).doing(doing)?;
                let mut settings = known.clone();
                choices::settle(log, &known, &mut settings, |_| false)?;
                state::set(log, "epoch", self.epoch).doing(doing)?;
                state::set(log, "lineage", &self.lineage).doing(doing)?;
                install::install(log, &settings)?;
                DoubtfulRanges::default().store(log).doing(doing)
            }
        }
    }
}

/// Whether another process has a transaction that began while the whole WAL was in the database. No checkpoint reports it.
fn has_reader_past_wal(log: &Connection) -> bool {
    let index = file::location(log).map(|path| file::beside(path, "-shm"));
    index.is_some_and(|index| headers::is_locked_by_another_process(&index, READ_LOCK_0))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use kvwatch::Builder;
    use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

    use super::*;

    /// Lets the application commit as the checkpoint of this mode begins. Returns the repair's steps that have followed.
    fn steps_after_commit_at(mode: &'static str) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let application = Connection::open(&path).unwrap();
        let setup = "PRAGMA journal_mode = WAL; CREATE TABLE items (name)";
        application.execute_batch(setup).unwrap();
        let mut log = Connection::open(&path).unwrap();
        let polled = file::data_version(&log).unwrap();

        let (sender, steps) = mpsc::channel();
        let mut has_committed = false;
        let observe = move |context: AuthContext<'_>| {
            let step = match context.action {
                AuthAction::Pragma {
                    pragma_name: "wal_checkpoint",
                    pragma_value: Some(mode),
                } => mode,
                AuthAction::Transaction { .. } => "a transaction",
                _ => return Authorization::Allow,
            };
            if has_committed {
                sender.send(step.to_owned()).unwrap();
            } else if step == mode {
                let insert = "INSERT INTO items VALUES ('late')";
                has_committed = application.execute_batch(insert).is_ok();
            }
            Authorization::Allow
        };
        _ = log.authorizer(Some(observe));

        let (_publisher, hub) = Builder::new().spawn().unwrap();
        let mut repairer = Repairer::new(Duration::ZERO, Settings::default(), vec![], vec![], &hub);
        assert!(!repairer.begin_alone(&log, Some(polled)).unwrap());
        assert_ne!(file::data_version(&log).unwrap(), polled);
        steps.try_iter().collect()
    }

    #[test]
    fn stops_after_a_commit_during_a_checkpoint() {
        for mode in ["PASSIVE", "RESTART"] {
            assert_eq!(steps_after_commit_at(mode), [""; 0], "at {mode}");
        }
    }
}
