//! A write transaction whose commit is one revision.

use std::ops::Deref;

use kvwatch::Revision;
use rusqlite::{Connection, TransactionBehavior};

use crate::capture::state::{self, Position};
use crate::error::{Doing as _, Error};
use crate::follow::driver::Driver;

/// A write transaction that is published as one revision of its own: from [`Driver::begin`].
///
/// It derefs to [`rusqlite::Transaction`]. Dropping it rolls it back.
#[derive(Debug)]
#[must_use = "dropping it rolls it back"]
pub struct Transaction<'a> {
    driver: &'a Driver,
    transaction: rusqlite::Transaction<'a>,
}

impl Driver {
    /// Begins a write transaction whose commit is one revision, and is published at once.
    ///
    /// ```
    /// # use kvwatch_sqlite::{Watched, table};
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.db");
    /// let mut connection = rusqlite::Connection::open(&path)?;
    /// connection.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value)")?;
    /// let (hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
    /// let mut settings = hub.watch(table("settings"))?;
    ///
    /// let transaction = driver.begin(&mut connection)?;
    /// transaction.execute("INSERT INTO settings VALUES('host', 'localhost'), ('port', 80)", [])?;
    /// let revision = transaction.commit()?;
    ///
    /// let batch = settings.recv_batch()?;
    /// assert_eq!((batch.last_revision(), batch.len()), (revision, 2));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`OtherDatabase`](Error::OtherDatabase) if the connection belongs to another one;
    /// [`Sqlite`](Error::Sqlite), also if the database stays locked for longer than the connection's busy timeout.
    pub fn begin<'a>(&'a self, connection: &'a mut Connection) -> Result<Transaction<'a>, Error> {
        let doing = "begin a transaction";
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate);
        let transaction = transaction.doing(doing)?;
        let epoch = state::unless_dropped(state::get::<i64>(&transaction, "epoch"));
        let epoch = epoch.doing(doing)?.flatten();
        if epoch.map(i64::cast_unsigned) != Some(self.hub().epoch()) {
            return Err(Error::OtherDatabase);
        }
        // What others have committed is a revision of its own.
        state::seal(&transaction).doing(doing)?;
        Ok(Transaction {
            driver: self,
            transaction,
        })
    }
}

impl Transaction<'_> {
    /// Commits, and wakes the driver. Returns the revision at which watchers get the changes, or the last one if
    /// no watched table was changed.
    ///
    /// # Errors
    /// [`Sqlite`](Error::Sqlite). The transaction is rolled back then.
    pub fn commit(self) -> Result<Revision, Error> {
        let doing = "commit";
        state::seal(&self.transaction).doing(doing)?;
        let revision = Position::read(&self.transaction).doing(doing)?.last;
        self.transaction.commit().doing(doing)?;
        self.driver.notify();
        Ok(revision.unsigned_abs())
    }

    /// Rolls the transaction back, as a drop does, and returns the error if that fails.
    ///
    /// # Errors
    /// [`Sqlite`](Error::Sqlite).
    pub fn rollback(self) -> Result<(), Error> {
        self.transaction.rollback().doing("roll a transaction back")
    }
}

impl<'a> Deref for Transaction<'a> {
    type Target = rusqlite::Transaction<'a>;

    fn deref(&self) -> &Self::Target {
        &self.transaction
    }
}
