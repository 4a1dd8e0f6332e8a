//! A database without its triggers, while another program migrates it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvwatch::LockFile;

use crate::capture::dropped::{self, Inventory};
use crate::capture::settings::Settings;
use crate::capture::state;
use crate::error::{Doing as _, Error};
use crate::file::witness::Witness;
use crate::file::{self, PATIENCE, migration_lock};
use crate::follow::barrier;
use crate::follow::watched::Watched;
use crate::history::ends::Ends;
use crate::upkeep::objects::Inspector;
use crate::upkeep::{check, install};

/// Keeps the triggers away, for `kvwatch migrate`. It is no part of the public API.
///
/// It holds no connection, so the migration may lock or replace the file. If it is dropped or its process is killed, a
/// follower or the next start installs the triggers.
#[derive(Debug)]
pub struct Migration {
    path: PathBuf,
    /// The migration may drop the tables that store them.
    settings: Settings,
    before: Inventory,
    /// The version of the schema with the triggers.
    schema: i64,
    /// `None` if changes may be missing even without a further commit.
    witness: Option<Witness>,
    lock: LockFile,
}

impl Migration {
    /// Waits for other migrations, and drops the triggers.
    ///
    /// # Errors
    /// Fails like [`Watched::spawn`].
    pub fn begin(path: &Path) -> Result<Self, Error> {
        let location = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        drop(migration_lock::take(&location)?);
        // A start records what only the triggers can tell about earlier migrations.
        drop(Watched::open(path)?.spawn()?);
        let lock = migration_lock::take(&location)?;
        let settings = Watched::open(path)?.settings()?;
        let ends = Ends::open(&location).doing("open the -kvwatch-ends file")?;
        let doing = "drop the triggers";
        // Both steps need the same connection, because each has its own `data_version`.
        let begun = file::write(&file::connect(path)?, PATIENCE, |writer| {
            let (before, schema, version) = file::in_transaction(writer, |log| {
                let is_sound = check::migrated(log, &ends, &mut Inspector::default())?.is_none();
                let schema = state::schema_version(log).doing(doing)?;
                let version = file::data_version(log).doing(doing)?;
                install::suspend(log, &ends, Duration::ZERO)?;
                let before = Inventory::read(log).doing("list the tables")?;
                Ok((before, schema, is_sound.then_some(version)))
            })?;
            let witness =
                version.and_then(|version| Witness::after_commit(writer, version, path, &lock));
            Ok::<_, Error>((before, schema, witness))
        });
        let (before, schema, witness) = begun.doing("write to the database")??;
        Ok(Self {
            path: path.to_owned(),
            settings,
            before,
            schema,
            witness,
            lock,
        })
    }

    /// Like [`finish`](Self::finish), for a migration that has succeeded. The tables that it has dropped count as empty.
    ///
    /// # Errors
    /// Fails like [`Watched::spawn`].
    pub fn succeed(self) -> Result<(), Error> {
        if self.resume_if_idle() {
            return Ok(());
        }
        // The lock is still held, so followers find the record when they repair the triggers.
        let recorded = file::in_transaction(&file::connect(&self.path)?, |log| {
            dropped::record(log, &self.settings, &self.before).doing("record the dropped tables")
        });
        if let Err(error) = recorded {
            tracing::warn!(%error, "a dropped table will make its followers stale");
        }
        self.resume_with_gap()
    }

    /// Installs the triggers for the new schema. Every watcher gets a lag, unless nobody has committed meanwhile.
    ///
    /// # Errors
    /// Fails like [`Watched::spawn`].
    pub fn finish(self) -> Result<(), Error> {
        if self.resume_if_idle() {
            return Ok(());
        }
        self.resume_with_gap()
    }

    /// Installs the triggers without a lag, if it is certain that nobody has committed. Returns whether it has.
    fn resume_if_idle(&self) -> bool {
        let Some(witness) = &self.witness else {
            return false;
        };
        let is_idle = || witness.is_untouched(&self.path);
        let resume = || {
            file::in_transaction(&file::connect(&self.path)?, |log| {
                // Only this check counts, because it has the write lock.
                if !is_idle() {
                    return Ok(false);
                }
                install::resume_untouched(log)?;
                barrier::record_idle_migration(log, self.schema).doing("record the migration")?;
                Ok(true)
            })
        };
        // After an error, the ordinary way tries again, and reports it.
        is_idle() && resume().unwrap_or(false)
    }

    fn resume_with_gap(self) -> Result<(), Error> {
        drop(self.lock);
        Watched::open(&self.path)?
            .or_settings(self.settings)?
            .spawn()
            .map(drop)
    }
}
