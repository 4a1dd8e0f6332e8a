//! A database without its triggers, while another program migrates it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvwatch::LockFile;

use crate::capture::dropped::{self, Inventory};
use crate::capture::settings::Settings;
use crate::error::{Doing as _, Error};
use crate::file::{self, migration_lock};
use crate::follow::watched::Watched;
use crate::history::ends::Ends;
use crate::upkeep::install;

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
        let before = file::in_transaction(&file::connect(path)?, |log| {
            install::suspend(log, &ends, Duration::ZERO)?;
            Inventory::read(log).doing("list the tables")
        })?;
        Ok(Self {
            path: path.to_owned(),
            settings,
            before,
            lock,
        })
    }

    /// Like [`finish`](Self::finish), for a migration that has succeeded. The tables that it has dropped count as empty.
    ///
    /// # Errors
    /// Fails like [`Watched::spawn`].
    pub fn succeed(self) -> Result<(), Error> {
        // The lock is still held, so followers find the record when they repair the triggers.
        let recorded = file::in_transaction(&file::connect(&self.path)?, |log| {
            dropped::record(log, &self.settings, &self.before).doing("record the dropped tables")
        });
        if let Err(error) = recorded {
            tracing::warn!(%error, "a dropped table will make its followers stale");
        }
        self.finish()
    }

    /// Installs the triggers for the new schema. Every watcher gets a lag.
    ///
    /// # Errors
    /// Fails like [`Watched::spawn`].
    pub fn finish(self) -> Result<(), Error> {
        drop(self.lock);
        Watched::open(&self.path)?
            .or_settings(self.settings)?
            .spawn()
            .map(drop)
    }
}
