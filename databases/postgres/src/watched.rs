//! The choice of a database and its tables.

use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Builder, Hub};
use kvwatch_rows::encoding::Cell;

use crate::catalog::choice::{Choice, Columns};
use crate::connection::config::Config;
use crate::driver::Driver;
use crate::error::Error;
use crate::plan::{Plan, Safeguards};
use crate::report::{self, Report};
use crate::slot::{Slot, SlotReport};
use crate::{constants, script, slot, thread, upkeep};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The tables of a database that are to be watched.
///
/// ```no_run
/// use kvwatch_postgres::Watched;
///
/// let watched = Watched::open("postgres://app@db/shop")?.table("settings")?;
/// watched.install()?;
/// let (hub, driver) = watched.spawn()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "nothing is watched until `spawn`"]
pub struct Watched {
    plan: Plan,
    engine: Builder,
}

impl Watched {
    /// Takes a connection string: a `postgres://` URL, or `key=value` pairs. The `PG` variables and `~/.pgpass` complete
    /// it, as they do for `psql`. It does not connect yet.
    ///
    /// # Errors
    /// [`Invalid`](Error::Invalid) if the string is malformed, or has a parameter that is not supported.
    pub fn open(connection: &str) -> Result<Self, Error> {
        let plan = Plan {
            config: Config::parse(connection, |name| std::env::var(name).ok())?,
            requests: Vec::new(),
            tables: Vec::new(),
            on_path: Arc::default(),
            poll_interval: None,
            max_bytes: None,
            safeguards: Safeguards::default(),
            timeout: TIMEOUT,
            stale_after: None,
        };
        Ok(Self {
            plan,
            engine: Builder::new(),
        })
    }

    /// Watches every column of this table that the role may read, except generated ones.
    ///
    /// Write the name as in SQL: `settings`, `billing.plans` or `"User"`. The table needs a primary key, or a unique index
    /// on `NOT NULL` columns.
    ///
    /// A name without a schema means the connection string's `schema`. Without that, it means the table on the
    /// `search_path` at the start, or else the one in `public`. If these are two tables, the start fails. Keys contain each
    /// schema but `public`.
    ///
    /// # Errors
    /// [`Invalid`](Error::Invalid) if the name is malformed.
    pub fn table(self, name: &str) -> Result<Self, Error> {
        self.choose(name, Columns::All)
    }

    /// Watches only these columns of a table, and those of its primary key. Column names are exact, without quotes.
    ///
    /// With a slot, the other columns still reach this process, which drops them.
    ///
    /// # Errors
    /// As [`table`](Self::table).
    pub fn table_columns(self, name: &str, columns: &[&str]) -> Result<Self, Error> {
        self.choose(
            name,
            Columns::Exactly(columns.iter().map(|&column| column.to_owned()).collect()),
        )
    }

    /// Like [`table_columns`](Self::table_columns), but ignores case and skips missing columns. This is not part of the API.
    #[doc(hidden)]
    pub fn table_at_most(self, name: &str, columns: Vec<String>) -> Result<Self, Error> {
        self.choose(name, Columns::AtMost(columns))
    }

    fn choose(mut self, name: &str, columns: Columns) -> Result<Self, Error> {
        let name = self.plan.parse(name)?;
        self.plan.requests.push(Choice { name, columns });
        Ok(self)
    }

    /// Polls the tables at this interval whenever no slot is possible, instead of failing with
    /// [`NoSlot`](Error::NoSlot). One second suits most programs.
    ///
    /// Polling sees states, so the commits between two polls merge into one revision. It rests nine times as long as
    /// the server usually works for a poll, and tries a slot again every 10 seconds.
    /// [`Driver::polling`] tells the mode.
    pub fn or_poll(mut self, interval: Duration) -> Self {
        self.plan.poll_interval =
            Some(interval.clamp(Duration::from_millis(1), Duration::from_secs(86_400)));
        self
    }

    /// Limits the size of all watched tables together. A row counts as its key, its JSON value and 200 bytes. Default:
    /// 1 GiB with a slot, and 32 MiB while polling.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.plan.max_bytes = Some(bytes);
        self
    }

    /// Sets how long either side may be silent. After that, the driver reconnects, and the server drops the slot and
    /// the locks of a frozen driver. Default: 60 seconds. At least 2 seconds, and at most a day.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.timeout = timeout.clamp(Duration::from_secs(2), Duration::from_secs(86_400));
        self
    }

    /// Sets the age above which the source is stale. A live source has every commit that is older. Being stale for its
    /// age ends no connection and no watch.
    ///
    /// Default: 11 seconds with a slot. While polling, 10 seconds plus two usual reads and the rest between them. A slot
    /// gives one proof per second, and polling one per poll, so choose a longer time than that.
    pub fn stale_after(mut self, age: Duration) -> Self {
        self.plan.stale_after = Some(age);
        self
    }

    /// Sets the safeguards. Give a clone to each driver of a database. This is not part of the API.
    #[doc(hidden)]
    pub fn safeguards(mut self, safeguards: Safeguards) -> Self {
        self.plan.safeguards = safeguards;
        self
    }

    /// Sets the engine's options, such as the size of its history. Each run has an epoch of its own, and starts at
    /// revision 0.
    pub fn engine(mut self, engine: Builder) -> Self {
        self.engine = engine;
        self
    }

    /// Reads the tables as revision 0, and follows them on a thread of its own until the driver is dropped.
    ///
    /// Creating a slot waits for every open write transaction on the server, without a limit. After a second, a
    /// `tracing` warning names the process, and [polling](Self::or_poll) starts if it is allowed and the rows fit.
    /// Once this has returned, the driver retries every failure.
    ///
    /// # Errors
    /// The first failure to connect, to log in, or to read a table. [`NoSlot`](Error::NoSlot) if the tables are not
    /// [installed](Self::install) or the server allows no slot, unless [polling](Self::or_poll) is allowed.
    pub fn spawn(self) -> Result<(Hub, Driver), Error> {
        thread::block_on(self.spawn_async(), Duration::MAX).unwrap_or(Err(Error::Stopped))
    }

    /// The async version of [`spawn`](Self::spawn), for any executor. Dropping the future stops the attempt.
    ///
    /// # Errors
    /// As [`spawn`](Self::spawn).
    pub async fn spawn_async(self) -> Result<(Hub, Driver), Error> {
        self.require_table()?;
        let driver = Driver::start(self.plan, self.engine).await?;
        Ok((driver.hub(), driver))
    }

    /// Creates a publication for each table that has none, which lets drivers follow each commit. It needs the tables'
    /// owner with `CREATE` on the database, and blocks no reads or writes.
    ///
    /// While a table has a publication and no primary key, PostgreSQL refuses to update or delete its rows.
    /// [Remove](Self::remove) the publication before a migration that needs this.
    ///
    /// # Errors
    /// [`NoSlot`](Error::NoSlot) if a publication would be useless or would make writes fail, and the errors of
    /// connecting. Tables before the failing one may stay installed.
    pub fn install(&self) -> Result<(), Error> {
        self.require_table()?;
        thread::run(upkeep::install(self.plan.detached()))
    }

    /// Drops the publications of the named tables, or all of this crate's if no table is named. Returns the tables that
    /// had one. Running drivers fall back to polling, or become stale.
    ///
    /// # Errors
    /// The errors of connecting, and [`Server`](Error::Server) if the role does not own a publication.
    pub fn remove(&self) -> Result<Vec<String>, Error> {
        thread::run(upkeep::remove(self.plan.detached()))
    }

    /// Returns one SQL statement that does the work of [`install`](Self::install), for a migration. It does not connect.
    ///
    /// The statement suits every supported server, and skips installed tables. It uses the `lock_timeout` of the session
    /// that runs it, and its `search_path` unless the connection string sets one.
    ///
    /// ```
    /// let watched = kvwatch_postgres::Watched::open("postgres://app@db/shop")?.table("settings")?;
    /// assert!(watched.install_sql()?.contains("CREATE PUBLICATION"));
    /// assert!(watched.remove_sql().contains("DROP PUBLICATION"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`NothingWatched`](Error::NothingWatched) if no table is named.
    pub fn install_sql(&self) -> Result<String, Error> {
        self.require_table()?;
        Ok(script::install(&self.plan))
    }

    /// Returns one SQL statement that does the work of [`remove`](Self::remove). See [`install_sql`](Self::install_sql).
    #[must_use]
    pub fn remove_sql(&self) -> String {
        script::remove(&self.plan)
    }

    /// Finds out whether a driver could use a slot, and if not, what would change that. It changes nothing.
    ///
    /// ```no_run
    /// let report = kvwatch_postgres::Watched::open("postgres://app@db/shop")?.table("settings")?.status()?;
    /// for obstacle in &report.obstacles {
    ///     println!("polling, because {obstacle}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of connecting, and those of a named table that cannot be watched at all.
    pub fn status(&self) -> Result<Report, Error> {
        thread::run(report::status(self.plan.detached()))
    }

    /// Chooses a permanent slot for the named tables, in place of a driver. It does not connect yet.
    ///
    /// # Errors
    /// [`Invalid`](Error::Invalid) unless the name has up to 50 letters, digits and underscores. Case does not matter.
    pub fn slot(self, name: &str) -> Result<Slot, Error> {
        Slot::new(self.plan, name)
    }

    /// Lists the permanent slots that were [installed](Slot::install) in the database.
    ///
    /// # Errors
    /// The errors of connecting.
    pub fn slots(&self) -> Result<Vec<SlotReport>, Error> {
        thread::run(slot::upkeep::list(self.plan.detached()))
    }

    /// Converts pairs of a type's name, which must come from the server, and a text to the values of rows. This is not part of the API.
    #[doc(hidden)]
    pub fn spell_constants(
        &self,
        constants: Vec<(String, String)>,
    ) -> Result<Vec<Result<Cell, String>>, Error> {
        thread::run(constants::spell(self.plan.detached(), constants))
    }

    fn require_table(&self) -> Result<(), Error> {
        if self.plan.requests.is_empty() {
            Err(Error::NothingWatched)
        } else {
            Ok(())
        }
    }
}
