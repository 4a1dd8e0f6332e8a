//! Opening a database for its watchers.

use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvwatch::source::Sink;
use kvwatch::{Builder, Hub};
use kvwatch_log::Retention;
use rusqlite::Connection;

use crate::capture::choices::Choices;
use crate::capture::definitions::Definitions;
use crate::capture::schema::{Column, Table};
use crate::capture::settings::{Choice, Settings};
use crate::capture::{shadow, state};
use crate::error::{Doing as _, Error};
use crate::file::{self, Followers, Place, migration_lock};
use crate::follow::driver::Driver;
use crate::follow::running::Running;
use crate::follow::start::{self, Request};
use crate::follow::worker::{BACKOFF, Signals, Worker};
use crate::history::doubts::Backlog;
use crate::history::ends::Ends;
use crate::history::positions;
use crate::upkeep::install;

const REPAIR_DELAY: Duration = Duration::from_secs(1);

/// A database whose changes are to be watched: the options, and the start.
///
/// ```
/// use kvwatch_sqlite::{Row, Watched, table};
///
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path().join("app.db");
/// let writer = rusqlite::Connection::open(&path)?;
/// writer.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value)")?;
///
/// let (hub, _driver) = Watched::open(&path)?.table("settings")?.spawn()?;
/// let mut settings = hub.watch(table("settings"))?;
/// // Any program may write this.
/// writer.execute("INSERT INTO settings VALUES('port', 80)", [])?;
/// let event = settings.recv()?;
/// assert_eq!(event.key(), "settings/port");
/// assert_eq!(Row::parse(event.value().unwrap())?.get::<i64>("value")?, 80);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// The watched tables, their columns and the retention belong to the file. A table stays watched until
/// [`unwatch_table`](Self::unwatch_table) or [`remove`](Self::remove), whoever named it, and each program that follows
/// the file gets the changes of all of them.
#[derive(Debug)]
#[must_use = "nothing is watched until `spawn`"]
pub struct Watched {
    connection: Connection,
    place: Place,
    path: PathBuf,
    request: Request,
    known: Option<Known>,
    poll: Option<Duration>,
    repair_delay: Duration,
    stale_after: Option<Duration>,
    engine: Builder,
}

/// The schema in which [`Watched`] has last looked a table up. A program may name hundreds of tables.
#[derive(Debug)]
struct Known {
    definitions: Definitions,
    /// Read only for a table whose name is given in another case.
    settings: Option<Settings>,
}

impl Watched {
    /// Opens the database at this path, which must exist. Writes nothing yet.
    ///
    /// # Errors
    /// [`Sqlite`](Error::Sqlite) if it cannot be opened, and [`NotAFile`](Error::NotAFile) for a database in
    /// memory.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let connection = file::connect(path.as_ref())?;
        Ok(Self {
            place: Place::of(&connection, path.as_ref()),
            // The program may change its working directory.
            path: path::absolute(&path).unwrap_or_else(|_| path.as_ref().to_owned()),
            connection,
            request: Request::default(),
            known: None,
            poll: None,
            repair_delay: REPAIR_DELAY,
            stale_after: None,
            engine: Builder::new(),
        })
    }

    /// Watches this table. The values of its primary key become the keys of the events: see
    /// [`RowKey`](crate::RowKey). Without a primary key, its oldest unique index on `NOT NULL` columns serves.
    ///
    /// If others follow the database already, they get the rows of the new table as changes, or a lag if it has
    /// more than 10,000. If a program has [chosen columns](Self::table_columns) of it, that choice stays. A virtual
    /// column that needs a function of the application is left out.
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable), [`NotATable`](Error::NotATable),
    /// [`NoPrimaryKey`](Error::NoPrimaryKey), [`TooManyColumns`](Error::TooManyColumns) and
    /// [`Unreadable`](Error::Unreadable).
    pub fn table(mut self, name: &str) -> Result<Self, Error> {
        let table = self.inspect(name, None)?.name;
        self.request.watch.push(Choice {
            table,
            columns: None,
        });
        Ok(self)
    }

    /// Watches only the primary key and these columns of a table. The others stay out of the log and the events.
    /// Every update of a row is still an event, so no column at all gives you keys only.
    ///
    /// For a table without a primary key, include the columns of a unique index on `NOT NULL` columns. If a migration
    /// leaves no such index among the chosen columns, the table is not logged, and reading it fails with
    /// [`NoPrimaryKey`](Error::NoPrimaryKey), until you choose again.
    ///
    /// It replaces an earlier choice, and watchers get a lag then. Replays of earlier changes obey it too, but their
    /// rows stay in the file until the retention removes them. To return to all columns, call
    /// [`unwatch_table`](Self::unwatch_table) and [`table`](Self::table).
    ///
    /// ```
    /// # use kvwatch_sqlite::{Watched, table};
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.db");
    /// # let writer = rusqlite::Connection::open(&path)?;
    /// writer.execute_batch("CREATE TABLE users(id INTEGER PRIMARY KEY, name, password)")?;
    /// let (hub, _driver) = Watched::open(&path)?.table_columns("users", &["name"])?.spawn()?;
    /// let mut users = hub.watch(table("users"))?;
    /// writer.execute("INSERT INTO users VALUES(1, 'ann', 'secret')", [])?;
    /// assert_eq!(users.recv()?.value().unwrap(), r#"{"id":1,"name":"ann"}"#);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`NoSuchColumn`](Error::NoSuchColumn), and those of [`table`](Self::table).
    pub fn table_columns(mut self, name: &str, columns: &[&str]) -> Result<Self, Error> {
        let chosen: Vec<String> = columns.iter().map(|&it| it.to_owned()).collect();
        let table = self.inspect(name, Some(&chosen))?;
        if let Some(column) = chosen.into_iter().find(|it| !table.watches(it)) {
            let table = table.name;
            let all = Column::all(&self.connection, &table).doing("read the columns of a table")?;
            return Err(match all.iter().any(|it| it.is_called(&column)) {
                true => Error::Unreadable { table, column },
                false => Error::NoSuchColumn { table, column },
            });
        }
        let (columns, table) = (Some(table.column_names()), table.name);
        self.request.watch.push(Choice { table, columns });
        Ok(self)
    }

    /// Looks a table up. If the case of its name has changed, it keeps its keys, unless `name` has the new spelling.
    fn inspect(&mut self, name: &str, chosen: Option<&[String]>) -> Result<Table, Error> {
        let mut known = match self.known.take() {
            Some(known) if known.definitions.is_current(&self.connection)? => known,
            _ => Known {
                definitions: Definitions::read(&self.connection)?,
                settings: None,
            },
        };
        shadow::refuse(&known.definitions, name)?;
        let mut table = Table::inspect(&self.connection, &known.definitions, name, chosen)?;
        if table.name != name {
            let settings = known.settings.map_or_else(|| self.settings(), Ok)?;
            if let Some(watched) = settings.find(name) {
                table.name.clone_from(&watched.table);
            }
            known.settings = Some(settings);
        }
        self.known = Some(known);
        Ok(table)
    }

    pub(super) fn settings(&self) -> Result<Settings, Error> {
        Settings::salvage(&self.connection, Settings::default()).doing("read the watched tables")
    }

    /// Watches the tables of these settings that are still fit for it, if the database has lost its own settings.
    pub(super) fn or_settings(mut self, earlier: Settings) -> Result<Self, Error> {
        if !self.settings()?.tables.is_empty() {
            return Ok(self);
        }
        for choice in earlier.tables {
            match self.inspect(&choice.table, choice.columns.as_deref()) {
                Ok(_) => self.request.watch.push(choice),
                Err(error) if error.is_retryable() => return Err(error),
                Err(reason) => tracing::warn!(%reason, "a table is no longer watched"),
            }
        }
        Ok(self.retention(earlier.retention))
    }

    /// Names the tables that this program reads, without installing them. The loss of another table leaves it live.
    ///
    /// Unless the user has named them, they count as empty once a successful migration has dropped them.
    #[doc(hidden)]
    pub fn reads_tables(mut self, names: &[String], are_named: bool) -> Self {
        if are_named {
            self.request.reads.extend_from_slice(names);
        } else {
            self.request.implied.extend_from_slice(names);
        }
        self
    }

    /// Replaces the changes around any change of the schema with a lag, for a program that derives access from the rows.
    #[doc(hidden)]
    pub fn guards_access(mut self) -> Self {
        self.request.wants_barrier = true;
        self
    }

    /// Stops watching a table, for every program that follows the database. Watchers get a lag, and mirrors lose its
    /// rows. Does nothing if the table is not watched. For the last table, call [`remove`](Self::remove) instead.
    ///
    /// ```
    /// # use kvwatch_sqlite::{Row, Watched};
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.db");
    /// # rusqlite::Connection::open(&path)?.execute_batch("CREATE TABLE old(id INTEGER PRIMARY KEY);
    /// #     CREATE TABLE new(id INTEGER PRIMARY KEY)")?;
    /// # drop(Watched::open(&path)?.table("old")?.spawn()?);
    /// let (_hub, driver) = Watched::open(&path)?.unwatch_table("old").table("new")?.spawn()?;
    /// assert!(driver.watch_table::<Row>("old").is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn unwatch_table(mut self, name: &str) -> Self {
        let watch = &mut self.request.watch;
        watch.retain(|choice| !choice.table.eq_ignore_ascii_case(name));
        self.request.unwatch.push(name.to_owned());
        self
    }

    /// How much of the log is kept, for watchers that start in the past. Writers remove the rest as they write, with
    /// or without a follower. A transaction that alone exceeds a limit becomes a lag.
    ///
    /// A revision is held in memory, and a backlog that was written without a follower is one revision. Above a million
    /// changes or 256 MiB it becomes a lag, also with [`Retention::unlimited`]. Higher limits here raise these too.
    ///
    /// The setting stays in the file until a program gives another one. Default: [`Retention::new`].
    pub fn retention(mut self, retention: Retention) -> Self {
        self.request.retention = Some(retention);
        self
    }

    /// The time between two polls for commits of others. Default: 1 ms after a commit, growing to 10 ms while nothing
    /// happens. On Linux an idle driver sleeps longer, because the system wakes it when the file is written.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll = Some(interval);
        self
    }

    /// The [age](kvwatch::source::Source::freshness) above which the source is stale. Default: 10 s, plus two pauses
    /// between polls and the 2 s for which a burst of commits to a rollback journal may put a read off.
    pub fn stale_after(mut self, bound: Duration) -> Self {
        self.stale_after = Some(bound);
        self
    }

    /// How long the database must be at rest after a migration before the driver repairs the triggers. The repair is a
    /// write, which could make the next step of the migration fail. The changes of a migrated table are not
    /// published until then, and its watchers get a lag. Default: 1 s.
    ///
    /// Each commit restarts this delay, for at most 10 delays in all. Waits for open transactions come on top. With a WAL, the
    /// repair ignores readers after 60 delays, but still needs the write lock. A schema change restarts both limits. After a
    /// checkpoint of the application, reads that overlap without a gap delay the repair like one long read, until the next commit.
    ///
    /// By default, back-to-back transactions of 5 s can delay the repair for about a minute. So does Litestream, which keeps a read
    /// open. To avoid the wait, run `kvwatch install` after the migration, before the application writes again.
    ///
    /// The driver cannot see two kinds of read. Use [`Driver::suspend`] for a migration that has them:
    ///
    /// - In the driver's own process and on Windows: a read that begins after a checkpoint, as after a step that writes 4 MB.
    /// - A read that begins after this delay has passed without a commit, as after a long step that changes no row.
    pub fn repair_delay(mut self, delay: Duration) -> Self {
        self.repair_delay = delay;
        self
    }

    /// Whether watchers that resume get changes from before this start that a migration has put in doubt. By default,
    /// they get them only if the migration did nothing to their tables but add columns.
    /// **Do not pass `true` if you serve the hub to clients that may not read the whole database.**
    ///
    /// The log does not tell which changes preceded a migration. With `true`, a subscription gets all its unread changes,
    /// and then the lag. Those after the migration have the table and column names from before it. With `false`, the lag
    /// takes their place even after `ADD COLUMN`, as it does for mirrors and for [`Driver::watch_table_after`]. For changes
    /// after this start, see [`incomplete_rows`](Self::incomplete_rows).
    ///
    /// ```no_run
    /// # use kvwatch_sqlite::Watched;
    /// let (hub, driver) = Watched::open("app.db")?.table("orders")?.doubtful_backlog(true).spawn()?;
    /// # Ok::<(), kvwatch_sqlite::Error>(())
    /// ```
    pub fn doubtful_backlog(mut self, is_replayed: bool) -> Self {
        self.request.backlog = if is_replayed {
            Backlog::All
        } else {
            Backlog::Withheld
        };
        self
    }

    /// Whether running watchers get the changes between an `ADD COLUMN` and the repair of the triggers, and then the lag. These rows lack
    /// the new column, and an update that changes no other column may be left out. By default, the lag takes the place of all of them.
    ///
    /// Pass `true` if your watchers act on each change, and cannot read the state again. **Do not pass it beside a mirror or
    /// [`Driver::watch_table`], or if you serve the hub,** because these would have such rows until the lag.
    pub fn incomplete_rows(mut self, is_delivered: bool) -> Self {
        self.request.incomplete_rows = is_delivered;
        self
    }

    /// The engine's options, such as the size of its history. Its epoch, its lineage, its start revision and its
    /// replay source come from the database.
    pub fn engine(mut self, engine: Builder) -> Self {
        self.engine = engine;
        self
    }

    /// Creates the log and the triggers if they are missing, and follows the log on a thread of its own until the
    /// driver is dropped.
    ///
    /// After a restart, bookmarks and subscriptions go on where they were.
    ///
    /// # Errors
    /// [`NothingWatched`](Error::NothingWatched) if neither this program nor an earlier one has named a table;
    /// [`Format`](Error::Format) if a later release has written the log; [`InUse`](Error::InUse) while an earlier release
    /// follows it; [`MaybeRenamed`](Error::MaybeRenamed); [`Build`](Error::Build); [`Sqlite`](Error::Sqlite), which is
    /// [retryable](Error::is_retryable), as when another program holds the write lock for more than 15 s.
    pub fn spawn(self) -> Result<(Hub, Driver), Error> {
        let file = self.place.path().to_owned();
        let signals = Arc::new(Signals::new(file, self.request.named()));
        let worker = Worker {
            signals: Arc::clone(&signals),
            path: self.path,
            request: self.request,
            engine: self.engine.same_limits(),
            poll: self.poll,
            repair_delay: self.repair_delay,
            stale_after: self.stale_after,
        };
        let (request, delay) = (&worker.request, self.repair_delay);
        let (mut follower, followers, publisher) =
            start::start(self.connection, self.place, request, self.engine, delay)?;
        let hub = publisher.hub();
        let mut sink = Sink::new(publisher)
            .backoff(BACKOFF)
            .reader(signals.reader());
        worker.prove(&mut sink, &mut follower);
        follower.report(&mut sink);
        let running = Running::spawn(sink, |sink| worker.run(sink, (follower, followers)))?;
        Ok((hub, Driver { running, signals }))
    }

    /// Fails with [`InUse`](Error::InUse) while a program follows the database.
    #[doc(hidden)]
    pub fn check_unused(&self) -> Result<(), Error> {
        file::in_transaction(&self.connection, |_| {
            let is_alone = Followers::open(self.place.path())?.is_alone()?;
            is_alone.then_some(()).ok_or(Error::InUse)
        })
    }

    /// Removes the log, the triggers and everything else that this crate has added to the database.
    ///
    /// # Errors
    /// [`InUse`](Error::InUse) while a program follows the database.
    pub fn remove(self) -> Result<(), Error> {
        let (doing, path) = ("remove the log", self.place.path());
        let (followers, ends) = (Followers::open(path)?, Ends::open(path).doing(doing)?);
        file::in_transaction(&self.connection, |log| {
            if !followers.is_alone()? {
                return Err(Error::InUse);
            }
            let epochs = state::kept_epochs(log).doing(doing)?;
            positions::forget(log, &ends, &epochs).doing("remove the positions")?;
            install::drop_triggers(log).doing(doing)?;
            state::drop_all(log).doing(doing)
        })?;
        Choices::default().store_beside(path)?;
        migration_lock::remove(path);
        ends.remove(path)?;
        followers.remove()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capture::scale_tests::{Steps, assert_linear, chain_of_tables};

    /// Installs the triggers, and returns the steps of the next start.
    fn steps_of_a_start(path: &Path, watch: impl Fn(Watched) -> Result<Watched, Error>) -> u64 {
        let open = || Watched::open(path).unwrap();
        drop(watch(open()).unwrap().spawn().unwrap());
        let mut watched = open();
        let steps = Steps::count_on(&mut watched.connection);
        drop(watch(watched).unwrap().spawn().unwrap());
        steps.take()
    }

    #[test]
    fn a_start_is_linear_in_watched_tables() {
        let directory = tempfile::tempdir().unwrap();
        assert_linear(|count| {
            let (path, tables) = chain_of_tables(directory.path(), count);
            // Chosen columns and another spelling each need further lookups.
            let add = |watched: Watched, table: &String| {
                watched.table_columns(&table.to_uppercase(), &["name"])
            };
            steps_of_a_start(&path, |watched| tables.iter().try_fold(watched, add))
        });
    }

    #[test]
    fn a_start_is_linear_in_unwatched_tables() {
        let directory = tempfile::tempdir().unwrap();
        assert_linear(|count| {
            let (path, _) = chain_of_tables(directory.path(), count);
            steps_of_a_start(&path, |watched| watched.table("t0"))
        });
    }
}
