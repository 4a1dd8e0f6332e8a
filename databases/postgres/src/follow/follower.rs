//! The follower's life: one round after another.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::polling::Poller;
use super::round::Round;
use super::slot::Slot;
use super::standby::find_other_server;
use super::state::State;
use super::streaming::stream;
use super::waiting::Waiting;
use crate::catalog::obstacles;
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{DISK_FULL, Error, Obstacle};
use crate::plan::Plan;

/// The longest rest after a read that has exceeded the limit, or the server's disk.
const LONGEST_REST: Duration = Duration::from_secs(60);

/// Follows the tables until the source is closed, or until the first attempt fails.
pub(crate) async fn follow(plan: Plan, mut state: State) {
    let closed = state.sink.closed();
    let error = tokio::select! {
        biased;
        () = closed => return,
        error = retry(&plan, &mut state) => error,
    };
    match state.starting.take() {
        Some(starting) => _ = starting.send(Err(error)),
        None => state.sink.end(error),
    }
}

/// Starts over after each failure, and returns the error that ends the follower.
async fn retry(plan: &Plan, state: &mut State) -> Error {
    loop {
        let start = Instant::now();
        let Err(error) = attempt(plan, state).await;
        let delay = match error {
            Error::Reloading { .. } => state.sink.failed(error),
            Error::Stopped => return error,
            _ if state.starting.is_some() => return error,
            _ if is_costly_to_repeat(&error) => {
                let status = state.sink.source().status();
                let rest = if status.is_live() || status.is_behind() {
                    Duration::ZERO
                } else {
                    start.elapsed() * 9
                };
                state.sink.failed(error).max(rest.min(LONGEST_REST))
            }
            _ if error.is_refusal() => state.sink.refused(error),
            _ => state.sink.failed(error),
        };
        sleep(delay).await;
    }
}

fn is_costly_to_repeat(error: &Error) -> bool {
    matches!(error, Error::TooLarge { .. } | Error::TooLargeToPoll { .. })
        || error.code() == DISK_FULL
}

/// Follows the tables on new connections, until the first doubt.
async fn attempt(plan: &Plan, state: &mut State) -> Result<Infallible, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let plan = &plan.resolve(&mut db).await?;
    loop {
        state.lacks_receiver.send_replace(false);
        let other_server = find_other_server(plan, state.lacks_receiver.subscribe());
        db = tokio::select! {
            ended = follow_server(db, plan, state) => return ended,
            other = other_server => other,
        };
    }
}

async fn follow_server(
    mut db: Connection,
    plan: &Plan,
    state: &mut State,
) -> Result<Infallible, Error> {
    let limit = plan.limit(true);
    let mut poller = plan
        .poll_interval
        .map(|interval| Poller::new(interval, limit));
    let (error, round) = loop {
        let round = Arc::new(Round::begin(&mut db, plan, state).await?);
        if let Err(error) = follow_round(&mut db, plan, &round, state, poller.as_mut()).await {
            break (error, round);
        }
    };
    drop(db);
    // A migration can fail a read in many ways, and none of them may end the start.
    if state.starting.is_some() && matches!(error, Error::Server { .. }) {
        let db = connect(&plan.config, plan.timeout).await;
        if let Ok(mut db) = db
            && let Ok(false) = round.still_holds(&mut db).await
        {
            return Err(Error::schema_changed());
        }
    }
    Err(error)
}

/// Follows through a slot, or polls until it is time for the next round.
async fn follow_round(
    db: &mut Connection,
    plan: &Plan,
    round: &Arc<Round>,
    state: &mut State,
    mut poller: Option<&mut Poller>,
) -> Result<(), Error> {
    if let Some(poller) = &mut poller {
        poller.begin_round();
    }
    let mut waiting = Waiting::new(db, round, state, poller.as_deref_mut());
    let obstacle = match open_slot(plan, &mut waiting).await? {
        Ok(slot) => {
            let Err(error) = stream(waiting, Arc::clone(round), slot, plan).await;
            return Err(error);
        }
        Err(obstacle) => obstacle,
    };
    let Some(poller) = poller else {
        return Err(Error::NoSlot(obstacle));
    };
    let lost_slot = state.had_slot && plan.max_bytes.is_none();
    let polled = poller.run(db, round, &obstacle, state).await;
    polled.map_err(|error| obstacles::explain_limit(error, &obstacle, lost_slot))
}

async fn open_slot(
    plan: &Plan,
    waiting: &mut Waiting<'_>,
) -> Result<Result<Slot, Obstacle>, Error> {
    if let Some(obstacle) = obstacles::judge(waiting.db, &waiting.round.tables)
        .await?
        .decide()?
    {
        return Ok(Err(obstacle));
    }
    // Providers grant replication through roles of their own, so only an attempt shows the right.
    match Slot::open(&plan.config, waiting).await? {
        Ok(slot) => {
            obstacles::warn_if_scarce(waiting.db).await?;
            Ok(Ok(slot))
        }
        Err(error) => obstacles::of_refusal(error, &plan.config.user).map(Err),
    }
}
