//! What all requests of a feed share, and their waits for its source.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use http::request::Parts;
use kvwatch::source::Source;
use kvwatch::{Hub, LogPause, Mirror, Watcher};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::database::Database;
use super::followed::{Current, Followed};
use super::frames::Frames;
use super::grant::Grant;
use super::quota::{Accounts, Cost};
use super::refusal::Refusal;
use super::stream::Slot;
use super::terms::Selection;
use super::timers::Shutdown;

/// How long a request waits for a source that is refused or between two hubs, and a barrier for one that is stale.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum Served {
    Hub(Box<dyn Fn() -> (Hub, Option<Mirror>) + Send + Sync>),
    Source(Arc<Followed>),
}

pub(super) type Authorize =
    Box<dyn Fn(Parts) -> BoxFuture<'static, Result<Grant, Refusal>> + Send + Sync>;
pub(super) type OnWatch = Box<dyn Fn(&Watcher, &Selection, &Parts) + Send + Sync>;

pub(super) struct Shared {
    pub(super) served: Served,
    pub(super) authorize: Authorize,
    pub(super) heartbeat: Duration,
    pub(super) shutdown: Option<Shutdown>,
    pub(super) max_streams: usize,
    pub(super) slots: Arc<Semaphore>,
    pub(super) full_log: Mutex<LogPause>,
    pub(super) log_checks: Arc<Semaphore>,
    pub(super) accounts: Arc<Accounts>,
    pub(super) frames: Arc<Frames>,
    pub(super) hub_names: RandomState,
    pub(super) on_watch: Option<OnWatch>,
    pub(super) database: Option<Arc<dyn Database>>,
}

impl Shared {
    pub(super) async fn grant(&self, request: Parts) -> Result<Grant, Refusal> {
        (self.authorize)(request).await
    }

    pub(super) fn streams(&self) -> usize {
        self.max_streams - self.slots.available_permits()
    }

    pub(super) fn slot(&self, grant: &Grant, request_bytes: usize) -> Result<Slot, Refusal> {
        let cost = Cost::for_request(&grant.keys, grant.terms.extra_bytes, request_bytes);
        let charge = self.accounts.charge(grant.terms.quota.as_ref(), cost)?;
        let permit = Arc::clone(&self.slots).try_acquire_owned();
        if permit.is_err() && self.full_log.lock().is_over() {
            tracing::warn!("the server has too many streams: raise --max-streams");
        }
        let busy = |_| Refusal::busy("the server has too many streams: retry later");
        Ok(Slot {
            _permit: permit.map_err(busy)?,
            charges: Vec::from_iter(charge),
        })
    }

    pub(super) fn source(&self) -> Option<&Source> {
        match &self.served {
            Served::Source(followed) => Some(&followed.source),
            Served::Hub(_) => None,
        }
    }

    /// A name that no other hub has. Instances may share an epoch, and a grant has an epoch of its own.
    pub(super) fn name_of(&self, hub: &Hub) -> String {
        format!("{:x}", self.hub_names.hash_one(hub.epoch()))
    }

    /// Waits for the [barrier](Database::barrier), however slow the source is. The error is the reason for ending the
    /// stream: a stale source sends its clients on, so that a load balancer can find a healthy instance.
    pub(super) async fn barrier(&self) -> Result<Result<(), &'static str>, &'static str> {
        let (Some(database), Served::Source(followed)) = (&self.database, &self.served) else {
            return Ok(Err(
                "only `kvwatch serve` on a database can wait for its commits",
            ));
        };
        tokio::select! {
            biased;
            synced = self.unless_shut_down(database.barrier()) => synced,
            () = followed.stale_for(SOURCE_TIMEOUT) => Err("behind"),
        }
    }

    async fn unless_shut_down<T>(&self, work: impl Future<Output = T>) -> Result<T, &'static str> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            Some(()) = OptionFuture::from(self.shutdown.clone()) => Err("shutdown"),
        }
    }

    pub(super) async fn current(&self, wants_state: bool) -> Result<Current, &'static str> {
        let followed = match &self.served {
            Served::Source(followed) => followed,
            Served::Hub(current) => {
                let (hub, mirror) = current();
                return Ok(Current::new(hub, mirror));
            }
        };
        self.unless_shut_down(followed.current(wants_state, self.heartbeat.min(SOURCE_TIMEOUT)))
            .await?
    }
}
