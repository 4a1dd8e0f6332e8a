//! Installing, listing and removing slots.
//!
//! A publication is older than its slot, and outlasts it. In between, it is only altered.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::state::{Publication, ServerSlot, SlotName, State, in_use};
use crate::catalog::table::{Table, describe_all};
use crate::catalog::{PREAMBLE, obstacles};
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};
use crate::follow::slot::prepare;
use crate::follow::waiting::{pause, wait_for_writers};
use crate::plan::Plan;
use crate::upkeep::{LOCK_TIMEOUT, publication_options, publish};

/// A [`Slot`](crate::Slot) of a database: from [`Watched::slots`](crate::Watched::slots).
#[derive(Debug)]
#[non_exhaustive]
pub struct SlotReport {
    /// The name on the server.
    pub name: String,
    /// The names of its tables in keys.
    pub tables: Vec<String>,
    /// The size of the log that the server keeps for it.
    pub retained_bytes: u64,
    /// Whether the server has a limit for that size.
    pub is_limited: bool,
    /// Whether a consumer is connected.
    pub is_consumed: bool,
    /// The error that any consumer would get.
    pub error: Option<Error>,
}

pub(crate) async fn list(plan: Plan) -> Result<Vec<SlotReport>, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let mut reports = Vec::new();
    for name in SlotName::all(&mut db).await? {
        let state = State::read(&mut db, &name).await?;
        let members = state
            .publication
            .iter()
            .flat_map(|publication| &publication.members);
        reports.push(SlotReport {
            name: name.to_string(),
            tables: members.map(|member| member.name().in_keys()).collect(),
            retained_bytes: state.slot.as_ref().map_or(0, |slot| slot.retained_bytes),
            is_limited: state.has_wal_limit,
            is_consumed: state
                .slot
                .as_ref()
                .is_some_and(|slot| slot.process.is_some() && !slot.is_being_created()),
            error: state
                .require_complete(&name)
                .and_then(|_| state.require_permission())
                .err(),
        });
    }
    Ok(reports)
}

pub(super) async fn install(
    plan: Plan,
    name: SlotName,
    allows_unlimited_wal: bool,
) -> Result<(), Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let plan = plan.resolve(&mut db).await?;
    let tables = describe_all(&mut db, &plan.tables, &[]).await?;
    tables.iter().for_each(Table::warn_of_rival_key);
    if let Some(obstacle) = tables.iter().find_map(|table| table.obstacle.clone()) {
        return Err(Error::NoSlot(obstacle));
    }
    let state = explain_wait(after_other_install(&mut db, &name)).await?;
    state.require_primary()?;
    state.require_own(&name)?;
    state.require_intact(&name)?;
    let earlier = state.publication.as_ref();
    if tables.is_empty() && earlier.is_none() {
        return Err(Error::NothingWatched);
    }
    if state.slot.is_some() {
        add_tables(&mut db, &name, &tables, earlier).await?;
        warn_of_gap(&name, earlier.and_then(Publication::gap));
        record(&mut db, &name).await?;
        if !tables.is_empty() {
            // The slot lacks the earlier changes of open transactions to new tables. An interrupted `install` may have added them.
            explain_wait(wait_for_writers(&mut db)).await?;
        }
        return Ok(());
    }
    let mut stream =
        open_for_creation(&plan, &mut db, state.has_wal_limit || allows_unlimited_wal).await?;
    let publication = name.publication();
    if earlier.is_none() {
        let options = publication_options(&db);
        db.execute(&format!(
            "CREATE PUBLICATION {publication} WITH ({options})"
        ))
        .await?;
    }
    let created = async {
        add_tables(&mut db, &name, &tables, earlier).await?;
        record(&mut db, &name).await?;
        create_slot(&mut stream, &name).await?;
        // The creation has waited for a `remove` that did not see the slot yet.
        if State::read(&mut db, &name).await?.publication.is_none() {
            stream.execute(&drop_slot(&name)).await?;
            return Err(Error::invalid(format!(
                "slot {name} was removed meanwhile: install it again"
            )));
        }
        Ok(())
    };
    if let Err(error) = created.await {
        if earlier.is_none() && State::read(&mut db, &name).await?.slot.is_none() {
            // It would only restrict the application's migrations.
            db.execute(&format!(
                "{LOCK_TIMEOUT} DROP PUBLICATION IF EXISTS {publication}"
            ))
            .await?;
        }
        return Err(error);
    }
    let was_gone = earlier.is_some_and(Publication::was_recorded);
    warn_of_gap(
        &name,
        was_gone.then(|| "it did not exist until now".to_owned()),
    );
    Ok(())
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

/// Returns a replication connection, if the server allows a new slot.
async fn open_for_creation(
    plan: &Plan,
    db: &mut Connection,
    is_safe: bool,
) -> Result<Connection, Error> {
    if let Some(obstacle) = obstacles::judge(db, &[])
        .await?
        .of_server
        .into_iter()
        .next()
    {
        return Err(Error::NoSlot(obstacle));
    }
    if !is_safe {
        return Err(Error::NoSlot(Obstacle::new(
            "the server has no max_slot_wal_keep_size, so a slot that nobody consumes would fill its disk",
            "run `ALTER SYSTEM SET max_slot_wal_keep_size = '10GB'` with a size that the disk can spare, and `SELECT \
             pg_reload_conf()`. Or accept that risk with --allow-unlimited-wal",
        )));
    }
    match prepare(&plan.config, db).await {
        Ok((stream, _)) => Ok(stream),
        Err(error) => Err(Error::NoSlot(obstacles::of_refusal(
            error,
            &plan.config.user,
        )?)),
    }
}

async fn add_tables(
    db: &mut Connection,
    name: &SlotName,
    tables: &[Table],
    earlier: Option<&Publication>,
) -> Result<(), Error> {
    let members = earlier.map_or(&[][..], |publication| &publication.members);
    let is_new = |table: &&Table| members.iter().all(|member| member.oid != table.oid);
    for table in tables.iter().filter(is_new) {
        let sql = format!(
            "ALTER PUBLICATION {} ADD TABLE {}",
            name.publication(),
            table.name.sql()
        );
        publish(db, table, &sql).await?;
    }
    Ok(())
}

async fn record(db: &mut Connection, name: &SlotName) -> Result<(), Error> {
    let publication = State::read(db, name)
        .await?
        .publication
        .ok_or_else(Error::schema_changed)?;
    db.execute(&format!("{LOCK_TIMEOUT} {}", publication.record_sql(name)))
        .await
}

async fn create_slot(stream: &mut Connection, name: &SlotName) -> Result<(), Error> {
    let failover = if stream.version >= 17 {
        ", failover => true"
    } else {
        ""
    };
    let sql = format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput'{failover})");
    stream.timeout = Duration::MAX;
    explain_wait(stream.execute(&sql)).await
}

async fn explain_wait<T>(wait: impl Future<Output = T>) -> T {
    let explain = async {
        sleep(Duration::from_secs(2)).await;
        tracing::warn!("the slot waits for the open write transactions: see pg_stat_activity");
        std::future::pending().await
    };
    tokio::select! {
        waited = wait => waited,
        never = explain => never,
    }
}

fn warn_of_gap(name: &SlotName, cause: Option<String>) {
    if let Some(cause) = cause {
        tracing::warn!(
            "slot {name} may have missed changes, because {cause}. Its consumers no longer stop for that"
        );
    }
}

pub(super) async fn remove(plan: Plan, name: SlotName) -> Result<bool, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let chosen = plan.resolve(&mut db).await?.tables;
    let state = State::read(&mut db, &name).await?;
    state.require_primary()?;
    state.require_own(&name)?;
    if !chosen.is_empty() {
        state.require_intact(&name)?;
    }
    let Some(mut publication) = state.publication else {
        return Ok(false);
    };
    if chosen.is_empty() {
        if let Some(process) = state.slot.and_then(|slot| slot.process) {
            return Err(in_use(&name, process));
        }
        // Dropping a slot cannot be undone, so it comes last. If it fails, the publication stays too.
        let sql = format!(
            "{PREAMBLE} {LOCK_TIMEOUT} DROP PUBLICATION {}; {}",
            name.publication(),
            drop_slot(&name)
        );
        return db.execute(&sql).await.map(|()| true);
    }
    let gap = publication.gap();
    let leaving = publication.members.extract_if(.., |member| {
        chosen.iter().any(|choice| choice.name == member.name())
    });
    let leaving = Vec::from_iter(leaving.map(|member| member.name().sql())).join(", ");
    if leaving.is_empty() {
        return Ok(false);
    }
    let record = publication.record_sql(&name);
    let sql = format!(
        "{PREAMBLE} {LOCK_TIMEOUT} {record} ALTER PUBLICATION {} DROP TABLE {leaving}",
        name.publication()
    );
    db.execute(&sql).await?;
    warn_of_gap(&name, gap);
    Ok(true)
}

fn drop_slot(name: &SlotName) -> String {
    format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{name}'"
    )
}
