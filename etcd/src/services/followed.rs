//! The histories of a source, one after the other.

use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::Revision;
use kvwatch::source::{Source, Status};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout_at};

use super::context::History;
use super::node::Node;

/// A source that is not live for longer has no leader. etcd reports a lost leader after about as long.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// After a reset, clients are told within this time, so that they do not all read at once.
const RESET_SPREAD: Duration = Duration::from_secs(3);

/// A source, as services see it.
pub(crate) struct Followed {
    pub(crate) source: Source,
    node: Box<dyn Fn() -> Arc<Node> + Send + Sync>,
    /// The current history, and the last revision of those before it.
    state: Mutex<(History, Revision)>,
}

impl Followed {
    /// `node` is called for each new history.
    pub(crate) fn new(
        source: Source,
        node: impl Fn() -> Arc<Node> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new((History::new(source.hub(), node()), 0)),
            node: Box::new(node),
            source,
        })
    }

    pub(crate) fn history(&self) -> History {
        let (known, hub) = (self.state.lock().0.clone(), self.source.hub());
        let epoch = known.hub.epoch();
        if hub.epoch() == epoch {
            return known;
        }
        let mut next = History::new(hub, (self.node)());
        let mut state = self.state.lock();
        // Unless another caller was first.
        if state.0.hub.epoch() == epoch {
            state.1 = state.1.max(known.hub.revision());
            mem::swap(&mut state.0, &mut next);
        }
        state.0.clone()
    }

    /// A client of this history starts at most right after its newest revision. Others have seen the one before.
    pub(crate) fn is_of_replaced_history(&self, start: Revision) -> bool {
        let now = self.history().hub.revision();
        let replaced_upto = self.state.lock().1;
        now < replaced_upto && (now + 2..=replaced_upto + 1).contains(&start)
    }

    /// Waits until the watches of this epoch are to be told, and returns the next revision of the new one.
    /// `None` if the source has ended.
    pub(crate) fn replaced(
        self: &Arc<Self>,
        epoch: u64,
    ) -> Option<impl Future<Output = Revision> + use<>> {
        let this = Arc::clone(self);
        let has_ended = matches!(self.source.status(), Status::Ended { .. });
        (!has_ended).then_some(async move {
            let hub = this.source.hub();
            if hub.epoch() == epoch {
                // If the source ends meanwhile, the new watches are told.
                this.source.hub_after_async(&hub).await;
            }
            sleep(RESET_SPREAD.mul_f64(fastrand::f64())).await;
            this.history().hub.revision() + 1
        })
    }
}

/// Waits until the source has not been live for a while. Never ready for an ended source, whose streams end after
/// everything that was published.
pub(crate) async fn until_leaderless(source: Source) {
    // A source that is only behind has a leader, so that time does not count.
    let mut was_behind = None;
    loop {
        let status = source.status();
        let changed = source.status_after_async(&status);
        match status {
            _ if status.is_behind() => {
                drop(changed.await);
                was_behind = Some(std::time::Instant::now());
            }
            Status::Stale { since, .. } | Status::Refused { since, .. } => {
                let deadline = was_behind.map_or(since, |it| since.max(it)) + LEADER_TIMEOUT;
                if timeout_at(deadline.into(), changed).await.is_err() {
                    return;
                }
            }
            Status::Ended { .. } => pending().await,
            _ => drop(changed.await),
        }
    }
}
