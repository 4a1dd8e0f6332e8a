//! A permanent replication slot, which keeps each change until a consumer has confirmed it.
//!
//! The slot is the only position. There is no hub and no copy of the rows, and the stream itself describes the tables.
//!
//! ```text
//!   consumer    the caller's end: events and confirmations
//!   monitor     its metrics
//!   session     its thread: the two connections, and the checks of each second
//!   outbox      the events that wait, also for their large values
//!   decoder     the messages of pgoutput, as events
//!   load        the place of a load, as messages in the log
//!   cursor      the work that is left of it
//!   reader      current rows, by the queries of a layout
//!   shape       the key and the columns of events
//!   rights      keeps the access to each table current
//!   proof       the names of a change that are shown
//!   earlier     the user's answer where the catalog proves too little
//!   chosen      the tables with chosen columns
//!   access      the columns that the role may read
//!   install     the publication, the slot, and the order of a load
//!   fitness     the tables and servers that `install` accepts
//!   gap         the missed changes that an install reports
//!   upkeep      listing and removing
//!   state       the slot and its publication in the catalog
//!   retention   the log that the server keeps
//!   record      the publication's comment
//!   today       the tables as the catalog has them
//!   fingerprint the tables as their copies have them
//!   structure   the same in the records of earlier releases
//!   renewal     accepts empty columns into fingerprints
//!   lists       the columns that a consumer must show
//!   outdated    the tables that need a load
//!   difference  the reason for such a load
//! ```

mod access;
mod chosen;
mod consumer;
mod cursor;
mod decoder;
mod difference;
mod earlier;
mod event;
mod fingerprint;
mod fitness;
mod gap;
mod install;
mod layout;
mod lists;
mod load;
mod monitor;
mod outbox;
mod outdated;
mod proof;
mod reader;
mod record;
mod renewal;
mod retention;
mod rights;
mod session;
mod shape;
mod standby;
mod state;
mod structure;
mod today;
pub(crate) mod upkeep;

use std::sync::Arc;

pub use self::consumer::Consumer;
use self::earlier::Answer;
pub use self::event::SlotEvent;
use self::install::Wishes;
pub use self::monitor::{LoadProgress, SlotMonitor};
use self::record::Record;
use self::session::Options;
use self::state::SlotName;
pub use self::upkeep::SlotReport;
use crate::catalog::choice::{Choice, Columns};
use crate::catalog::name::Name;
use crate::error::Error;
use crate::plan::Plan;
use crate::{script, thread};

/// A named slot that keeps every change of its tables, also while nothing consumes it: from
/// [`Watched::slot`](crate::Watched::slot).
///
/// **The server keeps its log for the slot.** [Remove](Self::remove) a slot that you no longer consume.
///
/// ```no_run
/// use kvwatch_postgres::{SlotEvent, Watched};
///
/// let slot = Watched::open("postgres://app@db/shop")?.table("events")?.slot("mail")?;
/// slot.install()?;
/// let mut consumer = slot.consume()?;
/// loop {
///     match consumer.recv()? {
///         SlotEvent::Put { row, is_insert: true, .. } => println!("{row:?}"),
///         SlotEvent::Commit { .. } => consumer.confirm(),
///         _ => {}
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use]
pub struct Slot {
    plan: Plan,
    name: SlotName,
    wishes: Wishes,
    options: Options,
}

impl Slot {
    pub(crate) fn new(plan: Plan, name: &str) -> Result<Self, Error> {
        Ok(Self {
            plan,
            name: SlotName::parse(name)?,
            wishes: Wishes::default(),
            options: Options {
                wants_prev: false,
                page_rows: 10_000,
                answers: Vec::new(),
                first_numbers: Arc::default(),
                stopped_at: Arc::default(),
            },
        })
    }

    /// Lets [`install`](Self::install) create the slot on a server without `max_slot_wal_keep_size`. A slot that nobody
    /// consumes then fills that server's disk.
    pub fn allow_unlimited_wal(mut self, is_allowed: bool) -> Self {
        self.wishes.allows_unlimited_wal = is_allowed;
        self
    }

    /// Lets [`install`](Self::install) order a load of the existing rows, **each time that it runs**. Each table needs a key.
    ///
    /// The consumer gets [`Reset`](SlotEvent::Reset), each row as [`State`](SlotEvent::State), and [`Ready`](SlotEvent::Ready). The rows
    /// come in pages, between the changes. Each page is a transaction, and must be confirmed before the next one comes.
    /// If the consumer has `table_columns` or column grants, give `install` those columns as a [list](Self::replace_list).
    /// Otherwise the consumer stops.
    pub fn with_state(mut self, wants_state: bool) -> Self {
        self.wishes.wants_state = wants_state;
        self
    }

    /// Lets [`install`](Self::install) order a load of this table alone, and add it if it is new. Call it for each table.
    ///
    /// The consumer gets [`Truncate`](SlotEvent::Truncate) and the rows of each, and then [`Ready`](SlotEvent::Ready), without a
    /// `Reset`. The slot must have a state, and no gap. [`with_state`](Self::with_state) makes it a whole load.
    ///
    /// # Errors
    /// [`Invalid`](Error::Invalid) if this is not the name of a table.
    pub fn load_table(mut self, table: &str) -> Result<Self, Error> {
        let name = self.add_table(table)?;
        self.wishes.loads.push(name);
        Ok(self)
    }

    /// Lets [`install`](Self::install) replace this table's recorded list of columns, or clear it if the table has no
    /// [chosen columns](crate::Watched::table_columns).
    ///
    /// A list hides nothing itself: a consumer shows exactly the listed columns, or stops with [`Table`](Error::Table). On a slot with a
    /// state, a changed list [needs a load](SlotMonitor::needed_loads), and `install` records a table's first list even without this call.
    ///
    /// # Errors
    /// [`Invalid`](Error::Invalid) if this is not the name of a table.
    pub fn replace_list(mut self, table: &str) -> Result<Self, Error> {
        let name = self.add_table(table)?;
        self.wishes.lists.push(name);
        Ok(self)
    }

    fn add_table(&mut self, table: &str) -> Result<Name, Error> {
        let name = self.plan.parse(table)?;
        self.plan.requests.push(Choice {
            name: name.clone(),
            columns: Columns::All,
        });
        Ok(name)
    }

    /// Says which columns to show of the changes that have exactly these names, as in `users=id,name,-ssn@3f2a91c0`.
    ///
    /// After a migration, a consumer that hides columns may stop with [`Table`](Error::Table). That error prints this text after
    /// `--earlier`, with a `?` before each name that may have meant a hidden column. Delete the `?` to show the name, or replace it by
    /// `-` to drop its values. Call this for each such error. The stamp after `@` stands for the table's columns and for which of
    /// them the consumer shows. Once those change, the answer is ignored.
    ///
    /// # Errors
    /// [`Invalid`](Error::Invalid) if the text is malformed, still has a `?`, or contradicts an earlier call.
    pub fn earlier(mut self, answer: &str) -> Result<Self, Error> {
        let answer = Answer::parse(answer, &self.plan, &self.options.answers)?;
        self.options.answers.push(answer);
        Ok(self)
    }

    /// Limits the rows in a page of a load, to at least 1. Default: 10,000. A page also ends after about 2 MiB.
    pub fn page_rows(mut self, rows: usize) -> Self {
        self.options.page_rows = rows.max(1);
        self
    }

    /// Gives updates and deletes their old rows. That needs `REPLICA IDENTITY FULL`, and other tables get a `tracing` warning.
    pub fn prev_values(mut self, wants_prev: bool) -> Self {
        self.options.wants_prev = wants_prev;
        self
    }

    /// Returns one SQL statement that creates the publication, or adds the named tables to it. It does not connect.
    ///
    /// No transaction that writes can create a slot, so [`install`](Self::install) must follow, as any role that may replicate.
    ///
    /// # Errors
    /// [`NothingWatched`](Error::NothingWatched) if no table is named.
    pub fn install_sql(&self) -> Result<String, Error> {
        if self.plan.requests.is_empty() {
            return Err(Error::NothingWatched);
        }
        let publication = self.name.publication();
        Ok(script::install_for_slot(
            &self.plan,
            &publication,
            &Record::query(&publication),
        ))
    }

    /// Creates the slot and its publication unless they exist, and adds the named tables. It needs their owner, with
    /// `CREATE` on the database and the right to replicate. It waits for every open write transaction. If two roles share
    /// these rights, each does its part, and gets an error that names the next one.
    ///
    /// For a slot with a state, call it after each migration: it accepts the new columns that are still empty, which then need no load.
    /// It then also records the [chosen columns](crate::Watched::table_columns) of each named table that has no [list](Self::replace_list) yet.
    ///
    /// After [`Missed`](Error::Missed), this repairs the slot, so that consumers can continue. It then returns `Missed` once,
    /// unless it has ordered a load and no table is gone.
    ///
    /// # Errors
    /// [`NoSlot`](Error::NoSlot) if the server or a table does not suit, [`Missed`](Error::Missed) if the slot must be
    /// removed first, and the errors of connecting.
    pub fn install(&self) -> Result<(), Error> {
        thread::run(install::install(
            self.plan.detached(),
            self.name.clone(),
            self.wishes.clone(),
        ))
    }

    /// Takes the named tables out of the slot. If none is named, drops the slot **with its unconfirmed changes**.
    /// Returns whether there was anything to remove.
    ///
    /// # Errors
    /// [`SlotInUse`](Error::SlotInUse) while the slot has a consumer, and the errors of connecting.
    pub fn remove(&self) -> Result<bool, Error> {
        thread::run(upkeep::remove(self.plan.detached(), self.name.clone()))
    }

    /// The readable columns of the named tables, also of those without a key. The command matches typed names with them.
    #[doc(hidden)]
    pub fn column_names(&self) -> Result<Vec<String>, Error> {
        thread::run(upkeep::column_names(self.plan.detached()))
    }

    /// Starts to receive the changes after the last confirmed commit.
    ///
    /// They come from all tables of the slot. Naming a table only [chooses its columns](crate::Watched::table_columns).
    ///
    /// # Errors
    /// [`Missed`](Error::Missed) if the slot lacks changes, which no retry heals. [`SlotInUse`](Error::SlotInUse) if it
    /// has another consumer: retry to wait as a spare. [`Table`](Error::Table) if it would show other columns than
    /// [the slot has recorded](Self::replace_list). Also the errors of connecting, and missing rights.
    pub fn consume(&self) -> Result<Consumer, Error> {
        thread::block_on(self.consume_async(), std::time::Duration::MAX)
            .unwrap_or(Err(Error::Stopped))
    }

    /// The async version of [`consume`](Self::consume), for any executor. Dropping the future stops the attempt.
    ///
    /// # Errors
    /// As [`consume`](Self::consume).
    pub async fn consume_async(&self) -> Result<Consumer, Error> {
        Consumer::start(
            self.plan.detached(),
            self.name.clone(),
            self.options.clone(),
        )
        .await
    }
}
