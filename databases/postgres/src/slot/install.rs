//! Installing a slot, in three steps. Each role takes those that it may, and is told the next.
//!
//! | step | role |
//! | --- | --- |
//! | the publication and its record | the owner of the tables |
//! | the slot | one that may replicate |
//! | the record that the slot exists, and with a state the order of a load | the owner again |

use std::mem;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::difference::Difference;
use super::fitness::{check_table, require_fit_server, require_unrelated};
use super::gap;
use super::lists::{self, Lists};
use super::load::Request;
use super::record::{BEGIN, Order, Record};
use super::renewal::{Limits, renew};
use super::state::{Publication, ServerSlot, SlotName, State};
use super::upkeep::{drop_slot, restore_options, warn_of_gap};
use crate::catalog::choice::{Choice, Columns};
use crate::catalog::name::Name;
use crate::catalog::table::{Table, describe_for_slot};
use crate::catalog::{PREAMBLE, obstacles};
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};
use crate::follow::slot::prepare;
use crate::follow::waiting::{pause, wait_for_writers};
use crate::plan::Plan;
use crate::upkeep::{LOCK_TIMEOUT, publication_options, publish};
use crate::warning::warn_once;

const INSUFFICIENT_PRIVILEGE: &str = "42501";
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default)]
pub(super) struct Wishes {
    pub(super) allows_unlimited_wal: bool,
    pub(super) wants_state: bool,
    /// The tables of a partial load.
    pub(super) loads: Vec<Name>,
    /// The tables whose lists of columns must be set or cleared.
    pub(super) lists: Vec<Name>,
}

struct Installer {
    db: Connection,
    name: SlotName,
    /// The named tables that the publication lacks.
    new_tables: Vec<Table>,
    lists: Lists,
    earlier: State,
    orders_load: bool,
}

pub(super) async fn install(plan: Plan, name: SlotName, wishes: Wishes) -> Result<(), Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let plan = plan.resolve(&mut db).await?;
    let mut new_tables = describe_for_slot(&mut db, &plan.tables).await?;
    new_tables.iter().try_for_each(check_table)?;
    let earlier = explain_wait(after_other_install(&mut db, &name)).await?;
    earlier.require_primary()?;
    earlier.require_own(&name)?;
    earlier.require_intact(&name)?;
    if new_tables.is_empty() && earlier.publication.is_none() {
        return Err(Error::NothingWatched);
    }
    let is_named = |table: &&Table| {
        wishes
            .loads
            .iter()
            .any(|name| plan.qualify(name) == table.name)
    };
    let partial = Vec::from_iter(new_tables.iter().filter(is_named).map(|table| table.oid));
    let has_state = wishes.wants_state || earlier.order() != Order::Never;
    let lists = lists::find(&plan, &new_tables, &wishes.lists, &earlier, has_state);
    if has_state || !lists.is_empty() {
        plan.require_single_lists()?;
    }
    new_tables.retain(|table| earlier.member(table.oid).is_none());
    let is_load_due = is_load_due(&earlier, &new_tables);
    let mut installer = Installer {
        db,
        name,
        new_tables,
        lists,
        earlier,
        orders_load: wishes.wants_state || is_load_due,
    };
    if !partial.is_empty() && !wishes.wants_state {
        // A new table gets its own load, and the others keep their fingerprints.
        installer.orders_load = false;
        return installer.load_partly(&partial).await;
    }
    installer.install_whole(&plan, &wishes).await?;
    if is_load_due && !wishes.wants_state {
        tracing::warn!(
            "slot {} has a state, so its consumer gets a reset and all rows",
            installer.name
        );
    }
    gap::report(
        &installer.name,
        &installer.earlier,
        &installer.new_tables,
        installer.orders_load,
    )
}

/// Whether the slot has a state that its consumer cannot have in full.
fn is_load_due(state: &State, new_tables: &[Table]) -> bool {
    let Some(publication) = &state.publication else {
        return false;
    };
    let has_gap = state.slot.is_none() || publication.gap().is_some();
    match publication.order() {
        Order::Never => false,
        Order::Owed => true,
        Order::At(_) if has_gap || !new_tables.is_empty() => true,
        Order::At(_) => publication.differs_by(&[Difference::Name, Difference::Key]),
    }
}

impl Installer {
    /// Creates, extends or repairs the slot, and orders a load of all tables if one is wanted or due.
    async fn install_whole(&mut self, plan: &Plan, wishes: &Wishes) -> Result<(), Error> {
        if self.orders_load {
            self.require_loadable().await?;
        }
        gap::announce(&self.name, &self.earlier);
        if self.earlier.slot.is_none() {
            self.create(plan, wishes).await?;
        } else {
            self.publish().await?;
            if !plan.tables.is_empty() {
                // The slot lacks the earlier changes of open transactions to new tables. An interrupted `install` may have added them.
                explain_wait(wait_for_writers(&mut self.db)).await?;
            }
            // With a load, its order brings the record. Only a missing record cannot wait for that, because the lists come first.
            let earlier = self.earlier.publication.as_ref();
            if self.orders_load && earlier.and_then(Publication::record).is_none() {
                self.record(Some(Order::Owed)).await?;
            } else if !self.orders_load && !gap::causes(&self.earlier).is_empty() {
                self.record(None).await?;
            }
        }
        self.complete_record().await?;
        if self.orders_load {
            self.order_load().await?;
        }
        Ok(())
    }

    async fn require_loadable(&mut self) -> Result<(), Error> {
        self.earlier.require_messages()?;
        let members = self.earlier.members().iter().map(|member| Choice {
            name: member.name(),
            columns: Columns::All,
        });
        let members = describe_for_slot(&mut self.db, &Vec::from_iter(members)).await?;
        match members.iter().chain(&self.new_tables).find(|table| table.key.is_empty()) {
            Some(table) => Err(table.unfit("it has no key, which a slot with a state needs: add a primary key, or give it a slot without --state")),
            None => Ok(()),
        }
    }

    /// Orders a load of these tables, and adds the new ones among them.
    async fn load_partly(&mut self, tables: &[u32]) -> Result<(), Error> {
        let whole = |cause: &str| {
            Error::invalid(format!(
                "cannot load single tables of slot {}, because {cause}: give --state instead, with --table for new ones",
                self.name
            ))
        };
        let has_state = self.earlier.slot.is_some() && matches!(self.earlier.order(), Order::At(_));
        let publication = self.earlier.publication.as_ref().filter(|_| has_state);
        let publication = publication.ok_or_else(|| whole("it is missing, or has no state"))?;
        if let Some(gap) = publication.gap() {
            return Err(whole(&gap));
        }
        if tables
            .iter()
            .any(|table| publication.difference(*table) == Some(Difference::Name))
        {
            return Err(whole(
                "a copy has the rows of a renamed table under its old name",
            ));
        }
        if let Some(table) = self
            .new_tables
            .iter()
            .find(|table| !tables.contains(&table.oid))
        {
            return Err(Error::invalid(format!(
                "table {} is new, and needs a load too: name it with --load",
                table.name
            )));
        }
        for table in &self.new_tables {
            require_unrelated(table, publication)?;
        }
        if !publication.is_own {
            return Err(self.ask_owner("only the owner of the slot's publication can order a load"));
        }
        self.require_loadable().await?;
        self.add_tables().await?;
        self.complete_record().await?;
        // The first page must see each commit that the slot lacks.
        explain_wait(wait_for_writers(&mut self.db)).await?;
        let position = self.begin_order().await?;
        Record::add_order(&mut self.db, &self.name.publication(), tables, position).await?;
        self.commit_order().await
    }

    /// Creates the slot, after its publication.
    async fn create(&mut self, plan: &Plan, wishes: &Wishes) -> Result<(), Error> {
        require_fit_server(
            &mut self.db,
            self.earlier.allowed_bytes.is_some() || wishes.allows_unlimited_wal,
        )
        .await?;
        let mut stream = match prepare(&plan.config, &self.db).await {
            Ok((stream, _)) => Ok(stream),
            Err(error) if error.code() == INSUFFICIENT_PRIVILEGE => {
                Err(obstacles::of_refusal(error, &plan.config.user)?)
            }
            Err(error) => return Err(obstacles::no_slot(error, &plan.config.user)),
        };
        let is_new = self.earlier.publication.is_none();
        let publication = self.name.publication();
        if is_new {
            let sql = format!(
                "CREATE PUBLICATION {publication} WITH ({})",
                publication_options(&self.db)
            );
            self.db
                .execute(&sql)
                .await
                .map_err(|error| self.explain_refusal(error))?;
        }
        let mut created = self.publish().await;
        if let (Ok(()), Ok(stream)) = (&created, &mut stream) {
            created = self.create_slot(stream).await;
        }
        if created.is_err() && is_new && State::read(&mut self.db, &self.name).await?.slot.is_none()
        {
            // It would only restrict the application's migrations.
            self.db
                .execute(&format!(
                    "{LOCK_TIMEOUT} DROP PUBLICATION IF EXISTS {publication}"
                ))
                .await?;
        }
        created?;
        let earlier = self.earlier.publication.as_ref();
        if let Err(Obstacle { cause, remedy }) = stream {
            return Err(Error::NoSlot(Obstacle::new(
                format!(
                    "only the publication of slot {} is installed, and {cause}",
                    self.name
                ),
                format!("run the same command as a role that may replicate, or first {remedy}"),
            )));
        }
        // This may also be the second step of a first install, so it is no failure.
        let was_gone = earlier
            .is_some_and(|publication| publication.was_recorded() && !publication.had_slot());
        warn_of_gap(
            &self.name,
            was_gone.then(|| "it starts only now, later than its publication".to_owned()),
        );
        Ok(())
    }

    async fn create_slot(&mut self, stream: &mut Connection) -> Result<(), Error> {
        let name = &self.name;
        let failover = if stream.version >= 17 {
            ", failover => true"
        } else {
            ""
        };
        let sql =
            format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput'{failover})");
        stream.timeout = Duration::MAX;
        explain_wait(stream.execute(&sql)).await?;
        // The creation has waited for a `remove` that did not see the slot yet.
        if State::read(&mut self.db, name).await?.publication.is_none() {
            stream.execute(&drop_slot(name)).await?;
            return Err(Error::invalid(format!(
                "slot {name} was removed meanwhile: install it again"
            )));
        }
        Ok(())
    }

    /// Adds the tables, and records the publication. Another role only checks that the owner has done that.
    async fn publish(&mut self) -> Result<(), Error> {
        let earlier = self.earlier.publication.as_ref();
        let gap = earlier.and_then(Publication::gap);
        let lacks_record = earlier.is_some_and(|publication| publication.record().is_none());
        if earlier.is_some_and(|publication| !publication.is_own) {
            if self.earlier.slot.is_none() && matches!(self.earlier.order(), Order::At(_)) {
                return Err(self.ask_owner(
                    "the slot is gone, and its publication must first record that a load is due",
                ));
            }
            let is_done = self.new_tables.is_empty() && gap.is_none() && !lacks_record;
            return if is_done {
                Ok(())
            } else {
                Err(self.ask_owner("the publication lacks a table, or has changed"))
            };
        }
        if earlier.is_some_and(|publication| !publication.has_our_options) {
            restore_options(&mut self.db, &self.name, self.earlier.members()).await?;
            // The slot lacks the earlier changes of open transactions.
            explain_wait(wait_for_writers(&mut self.db)).await?;
        }
        self.add_tables().await?;
        if self.earlier.slot.is_none() {
            return self.record(self.orders_load.then_some(Order::Owed)).await;
        }
        // The order of a load brings its own record. Until then, a gap stays, and keeps the load due.
        // Without a load, a gap stays until the wait for writers is over, so that the retry of a killed `install` reports it.
        if self.orders_load || !gap::causes(&self.earlier).is_empty() {
            Ok(())
        } else {
            self.record(None).await
        }
    }

    async fn add_tables(&mut self) -> Result<(), Error> {
        for table in &self.new_tables {
            let sql = format!(
                "ALTER PUBLICATION {} ADD TABLE {}",
                self.name.publication(),
                table.name.sql()
            );
            publish(&mut self.db, table, &sql)
                .await
                .map_err(|error| self.explain_refusal(error))?;
        }
        Ok(())
    }

    async fn record(&mut self, order: Option<Order>) -> Result<(), Error> {
        self.db
            .execute(&format!("{BEGIN} {PREAMBLE} {LOCK_TIMEOUT}"))
            .await?;
        let written = Record::write(&mut self.db, &self.name.publication(), order).await;
        // This rolls a failed transaction back.
        written.and(self.db.execute("COMMIT").await)
    }

    /// Raises the record's version, renews its fingerprints, and records the lists and that the slot exists.
    async fn complete_record(&mut self) -> Result<(), Error> {
        let state = State::read(&mut self.db, &self.name).await?;
        let mut publication = state.publication.ok_or_else(Error::schema_changed)?;
        if !publication.is_own {
            return self.require_recorded(&publication);
        }
        if !self.orders_load {
            // The search for a value in a new column reads the whole table.
            let timeout = mem::replace(&mut self.db.timeout, Duration::MAX);
            renew(&mut self.db, &self.name, &mut publication, &Limits::INSTALL).await?;
            self.db.timeout = timeout;
        }
        let edit = |record: &mut Record| {
            record.had_slot = true;
            for (oid, list) in &self.lists {
                record.set_list(*oid, list.as_ref(), publication.tables.get(oid));
            }
            record.raise_version();
        };
        Record::update(&mut self.db, &self.name.publication(), LOCK_TIMEOUT, edit).await
    }

    /// Fails if the owner has yet to record something for this command.
    fn require_recorded(&self, publication: &Publication) -> Result<(), Error> {
        if self.earlier.slot.is_none() && !publication.had_slot() {
            // Otherwise a later `install` would take the loss of the slot for this step, and succeed.
            return Err(
                self.ask_owner("the slot is installed, but its publication has yet to record that")
            );
        }
        let is_recorded = |(oid, list): (&u32, &Option<_>)| {
            let record = publication.record();
            record.is_some_and(|record| record.lists.get(oid) == list.as_ref())
        };
        if !self.lists.iter().all(is_recorded) {
            return Err(
                self.ask_owner("only the owner of the slot's publication can record columns")
            );
        }
        Ok(())
    }

    async fn order_load(&mut self) -> Result<(), Error> {
        if self
            .earlier
            .publication
            .as_ref()
            .is_some_and(|publication| !publication.is_own)
        {
            return Err(self.ask_owner(
                "the slot is installed, but only the owner of its publication can order a load",
            ));
        }
        // The first page must see each commit that the slot lacks.
        explain_wait(wait_for_writers(&mut self.db)).await?;
        if !matches!(self.earlier.order(), Order::At(_)) {
            // A consumer that has not asked for messages would confirm past the request. This record makes it leave.
            self.record(Some(Order::Owed)).await?;
            let start = Instant::now();
            while State::read(&mut self.db, &self.name)
                .await?
                .slot
                .is_some_and(|slot| slot.process.is_some())
            {
                if start.elapsed() > 2 * EXPLAIN_AFTER {
                    warn_once(
                        "the load waits until the slot's consumer has left: see pg_replication_slots",
                    );
                }
                sleep(pause(start)).await;
            }
        }
        let position = self.begin_order().await?;
        Record::write(
            &mut self.db,
            &self.name.publication(),
            Some(Order::At(position)),
        )
        .await?;
        self.commit_order().await
    }

    /// Writes the first request, and returns its position. Each release reads the record again at such a request.
    async fn begin_order(&mut self) -> Result<u64, Error> {
        self.db.execute(&format!("{BEGIN} {LOCK_TIMEOUT}")).await?;
        Request::First.write(&mut self.db, &self.name).await
    }

    async fn commit_order(&mut self) -> Result<(), Error> {
        // Unlike later requests, this one must outlast a failover.
        self.db
            .execute("SET LOCAL synchronous_commit = on; COMMIT")
            .await
    }

    fn explain_refusal(&self, error: Error) -> Error {
        match error {
            Error::Server { code, message } if code == INSUFFICIENT_PRIVILEGE => {
                let message = format!(
                    "{message}. Run the same command as the owner first, or put the output of --sql into a migration"
                );
                Error::Server { code, message }
            }
            other => other,
        }
    }

    fn ask_owner(&self, cause: &str) -> Error {
        let owner = self
            .earlier
            .publication
            .as_ref()
            .map_or("", |publication| &publication.owner);
        Error::invalid(format!("{cause}: run the same command as role {owner}"))
    }
}

/// Reads the state once nobody is creating the slot.
async fn after_other_install(db: &mut Connection, name: &SlotName) -> Result<State, Error> {
    let start = Instant::now();
    loop {
        let state = State::read(db, name).await?;
        if !state
            .slot
            .as_ref()
            .is_some_and(ServerSlot::is_being_created)
        {
            return Ok(state);
        }
        sleep(pause(start)).await;
    }
}

async fn explain_wait<T>(wait: impl Future<Output = T>) -> T {
    let explain = async {
        sleep(EXPLAIN_AFTER).await;
        tracing::warn!("the slot waits for the open write transactions: see pg_stat_activity");
        std::future::pending().await
    };
    tokio::select! {
        waited = wait => waited,
        never = explain => never,
    }
}
