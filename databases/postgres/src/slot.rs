//! A permanent replication slot, which keeps each change until a consumer has confirmed it.
//!
//! The slot is the only position. There is no hub and no copy of the rows, and the stream itself describes the tables.
//!
//! ```text
//!   consumer   the caller's end: events and confirmations
//!   session    its thread: the two connections, and the checks of each second
//!   decoder    the messages of pgoutput, as events
//!   rights     keeps the access to each table current
//!   access     the columns that the role may read
//!   upkeep     installing and removing
//!   state      the slot and its publication in the catalog
//! ```

mod access;
mod consumer;
mod decoder;
mod event;
mod rights;
mod session;
mod state;
pub(crate) mod upkeep;

pub use self::consumer::Consumer;
pub use self::event::SlotEvent;
use self::state::SlotName;
pub use self::upkeep::SlotReport;
use crate::error::Error;
use crate::plan::Plan;
use crate::thread;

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
    allows_unlimited_wal: bool,
}

impl Slot {
    pub(crate) fn new(plan: Plan, name: &str) -> Result<Self, Error> {
        Ok(Self {
            plan,
            name: SlotName::parse(name)?,
            allows_unlimited_wal: false,
        })
    }

    /// Lets [`install`](Self::install) create the slot on a server without `max_slot_wal_keep_size`. A slot that nobody
    /// consumes then fills that server's disk.
    pub fn allow_unlimited_wal(mut self, is_allowed: bool) -> Self {
        self.allows_unlimited_wal = is_allowed;
        self
    }

    /// Creates the slot and its publication unless they exist, and adds the named tables. It needs their owner, with
    /// `CREATE` on the database and the right to replicate. It waits for every open write transaction.
    ///
    /// After [`Missed`](Error::Missed), this accepts the gap with a `tracing` warning, so that consumers can continue.
    ///
    /// # Errors
    /// [`NoSlot`](Error::NoSlot) if the server or a table does not suit, [`Missed`](Error::Missed) if the slot must be
    /// removed first, and the errors of connecting.
    pub fn install(&self) -> Result<(), Error> {
        thread::run(upkeep::install(
            self.plan.detached(),
            self.name.clone(),
            self.allows_unlimited_wal,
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

    /// Starts to receive the changes after the last confirmed commit.
    ///
    /// They come from all tables of the slot. Naming a table only [chooses its columns](crate::Watched::table_columns).
    ///
    /// # Errors
    /// [`Missed`](Error::Missed) if the slot lacks changes, which no retry heals. [`SlotInUse`](Error::SlotInUse) if it
    /// has another consumer: retry to wait as a spare. Also the errors of connecting, and missing rights.
    pub fn consume(&self) -> Result<Consumer, Error> {
        thread::block_on(self.consume_async(), std::time::Duration::MAX)
            .unwrap_or(Err(Error::Stopped))
    }

    /// The async version of [`consume`](Self::consume), for any executor. Dropping the future stops the attempt.
    ///
    /// # Errors
    /// As [`consume`](Self::consume).
    pub async fn consume_async(&self) -> Result<Consumer, Error> {
        Consumer::start(self.plan.detached(), self.name.clone()).await
    }
}
