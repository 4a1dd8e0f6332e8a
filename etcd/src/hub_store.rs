//! A read-only store over any hub.

mod state;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::mirror::{Health, Mirror, MirrorEnd, Raw, View};
use kvwatch::source::SourceMirror;
use kvwatch::{EventRef, Hub};
use tokio::{task, time};

use self::state::State;
use crate::error::StoreError;
use crate::record;
use crate::refusal::Refusal;
use crate::rules::{Answer, Operation, Query};
use crate::services::{Etcd, EtcdBuilder, Serves};
use crate::store::Store;
use crate::wire::mvccpb::Event;

/// How long a read waits for the mirror. `etcdctl` gives up after 5 s, and should learn the reason first.
const PATIENCE: Duration = Duration::from_secs(3);
/// The key that `etcdctl endpoint health` reads.
const HEALTH_KEY: &str = "health";

/// The read-only [`Store`] behind [`Etcd::for_hub`], [`Etcd::for_mirror`] and [`Etcd::for_source`].
///
/// Clients get the hub's keys, values and revisions unchanged. A hub does not track `create_revision` and `version`, so
/// both are 0. Requests that compare, sort or filter keys by them fail with UNIMPLEMENTED, as do writes, leases and
/// compactions.
///
/// The hub's builder must have got the store's [last commit](kvwatch::Builder::last_commit), or
/// [the clock](crate::clock_revision) as its start revision. Otherwise [`Etcd::serve`] fails, and the services refuse watches. While the hub is at
/// revision 0, new watches wait for its first revision. If the hub has started at the clock, `for_hub` and `for_mirror` end
/// a watch as compacted if it starts beyond the next revision.
pub struct HubStore<T = Raw> {
    state: Kept<Mirror<T>>,
}

#[derive(Debug)]
enum Kept<M> {
    Nothing,
    Mirror(M),
    /// With the way to its current mirror, which exists only for raw values.
    Source(SourceMirror, fn(&SourceMirror) -> Option<M>),
}

impl Etcd<HubStore> {
    /// Serves watches of a hub. Reads fail with UNIMPLEMENTED: [`for_mirror`](Etcd::for_mirror) serves them too.
    ///
    /// ```no_run
    /// # async fn serve(last_commit: u64) -> Result<(), Box<dyn std::error::Error>> {
    /// let (publisher, hub) = kvwatch::Builder::new().last_commit(last_commit).spawn()?;
    /// let etcd = kvwatch_etcd::Etcd::for_hub(hub).build();
    /// etcd.serve("127.0.0.1:2379").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn for_hub(hub: Hub) -> EtcdBuilder<HubStore> {
        Self::read_only(hub, Kept::Nothing, Serves::Watches)
    }

    /// Like [`for_mirror`](Etcd::for_mirror), but across the outages and restores of a source.
    ///
    /// | the source | reads | watches |
    /// | --- | --- | --- |
    /// | is stale | fail with UNAVAILABLE | wait. Streams that ask for a leader end after 5 s |
    /// | is refused by its store | fail with UNAVAILABLE | the same, and new ones fail with UNAVAILABLE |
    /// | was restored | get the new state | end as compacted, so that their clients read again |
    ///
    /// ```
    /// # fn serve(source: kvwatch::source::Source) -> Result<(), kvwatch::WatchError> {
    /// let (mirror, driver) = source.mirror(source.keys())?;
    /// std::thread::spawn(|| driver.run());
    /// let etcd = kvwatch_etcd::Etcd::for_source(mirror).build();
    /// # Ok(())
    /// # }
    /// ```
    pub fn for_source(mirror: SourceMirror) -> EtcdBuilder<HubStore> {
        let source = mirror.source().clone();
        let state = Kept::Source(mirror, SourceMirror::mirror);
        let mut builder = Self::read_only(source.hub(), state, Serves::Reads);
        builder.source = Some(source);
        builder
    }
}

impl<T: Send + Sync + 'static> Etcd<HubStore<T>> {
    /// Serves reads from a mirror, and watches of every key of its hub. Keep the mirror's driver running.
    ///
    /// A read contains everything that was published before it, and a watch from the next revision misses nothing.
    ///
    /// | a read | fails with |
    /// | --- | --- |
    /// | of a range that the mirror's selector does not cover | FAILED_PRECONDITION |
    /// | at a revision whose state the mirror does not [keep](kvwatch::mirror::MirrorOptions::past_views) | etcd's error for a compacted revision |
    /// | that has waited 3 s for the mirror to catch up, or comes after its end | UNAVAILABLE |
    ///
    /// ```no_run
    /// # async fn serve(mirror: kvwatch::mirror::Mirror) -> Result<(), Box<dyn std::error::Error>> {
    /// let etcd = kvwatch_etcd::Etcd::for_mirror(mirror).build();
    /// etcd.serve("127.0.0.1:2379").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn for_mirror(mirror: Mirror<T>) -> EtcdBuilder<HubStore<T>> {
        Self::read_only(mirror.hub(), Kept::Mirror(mirror), Serves::Reads)
    }

    fn read_only(hub: Hub, state: Kept<Mirror<T>>, serves: Serves) -> EtcdBuilder<HubStore<T>> {
        let mut builder = Self::builder(hub, Arc::new(HubStore { state }));
        builder.serves = serves;
        builder
    }
}

impl<T: Send + Sync + 'static> Store for HubStore<T> {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        let is_probe = query.is_get_of(HEALTH_KEY);
        let mirror = match &self.state {
            Kept::Nothing if is_probe => Err(Refusal::HealthProbe),
            Kept::Nothing => Err(Refusal::NoMirror),
            Kept::Mirror(mirror) => Ok(mirror.clone()),
            Kept::Source(mirror, _) if !mirror.source().status().is_live() => Err(Refusal::NotLive),
            Kept::Source(mirror, current) => current(mirror).ok_or(Refusal::Behind),
        };
        let mirror = mirror.map_err(StoreError::failed)?;
        let newest = catch_up(&mirror).await?;
        if is_probe && !mirror.selector().matches(HEALTH_KEY.as_bytes()) {
            return Err(StoreError::failed(Refusal::HealthProbe));
        }
        let state = State { newest, mirror };
        if query.is_small() {
            return query.run(&state);
        }
        let answer = task::spawn_blocking(move || query.run(&state)).await;
        answer.map_err(StoreError::failed)?
    }

    async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
        Err(StoreError::failed(Refusal::ReadOnly))
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        record::plain_event(event)
    }

    fn errors(&self) -> Vec<String> {
        let health = match &self.state {
            Kept::Mirror(mirror) => Some(mirror.health()),
            Kept::Source(mirror, _) if !mirror.status().is_live() => {
                return vec!["the source is not live".to_owned()];
            }
            _ => None,
        };
        match health {
            // The reason may name files or hosts, and is the program's to log.
            Some(Health::Failing { .. }) => vec!["the mirror cannot read its store".to_owned()],
            Some(Health::Ended(end)) => vec![format!("the mirror has ended: {end}")],
            _ => Vec::new(),
        }
    }
}

/// Waits for a state that contains everything published so far.
async fn catch_up<T>(mirror: &Mirror<T>) -> Result<View<T>, StoreError> {
    let applied = mirror.wait_for_async(mirror.hub().revision());
    match (time::timeout(PATIENCE, applied).await, mirror.end_reason()) {
        (Ok(Ok(view)), None) => Ok(view),
        // The last state stays readable, but the store may have changed since.
        (_, Some(MirrorEnd::Watch(_))) => Err(StoreError::Closed),
        _ => Err(StoreError::failed(Refusal::Behind)),
    }
}

impl<T> fmt::Debug for HubStore<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HubStore")
            .field("state", &self.state)
            .finish()
    }
}
