//! The proxy as the server of its watch streams.

use std::future::pending;
use std::sync::Arc;

use kvwatch::EventRef;
use tokio::sync::watch;
use tonic::Status;

use super::compaction::Compaction;
use super::earlier::EarlierWatches;
use super::permissions::Permissions;
use super::upstream::Upstream;
use crate::error::RequestError;
use crate::record;
use crate::services::{
    Admission, Bounds, BoxFuture, Earlier, Followed, History, Host, Token, Verdict,
};
use crate::source::{SourceHandle, SyncError};
use crate::wire::etcdserverpb::WatchCreateRequest;

/// The state of a proxy that changes.
#[derive(Clone, Debug)]
pub(super) struct State {
    /// Whether the hub had everything that etcd had when the proxy started.
    pub(super) is_ready: bool,
    /// Whether etcd can be reached, and has a leader.
    pub(super) has_leader: bool,
}

/// What all clients of a proxy share.
pub(super) struct Shared {
    pub(super) bounds: Bounds,
    pub(super) state: watch::Receiver<State>,
    pub(super) source: SourceHandle,
    pub(super) followed: Arc<Followed>,
    pub(super) permissions: Permissions,
    pub(super) compaction: Compaction,
    pub(super) earlier: EarlierWatches,
    pub(super) exact_start: bool,
}

/// The proxy, for one client.
#[derive(Clone)]
pub(super) struct ProxyHost {
    pub(super) shared: Arc<Shared>,
    pub(super) upstream: Upstream,
}

impl Host for ProxyHost {
    fn bounds(&self) -> &Bounds {
        &self.shared.bounds
    }

    fn history(&self) -> History {
        self.shared.followed.history()
    }

    fn followed(&self) -> Option<&Arc<Followed>> {
        Some(&self.shared.followed)
    }

    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) -> Result<(), &'static str> {
        record::encode_event(event, bytes);
        Ok(())
    }

    fn authorize(&self, token: &Token, request: &WatchCreateRequest) -> Admission {
        let (Self { shared, upstream }, token, request) =
            (self.clone(), token.clone(), request.clone());
        Admission::Asked(Box::pin(async move {
            let away = || Status::unavailable("kvwatch: the proxy has ended");
            let mut state = shared.state.clone();
            let ready = state.wait_for(|state| state.is_ready).await.map(drop);
            ready.map_err(|_| away())?;
            let verdict = shared
                .permissions
                .check(&upstream, &token, &request)
                .await?;
            if !matches!(verdict, Verdict::Admitted) {
                return Ok(verdict);
            }
            if shared.exact_start {
                let mut synced = shared.source.sync().await;
                // The watch will be one of the next history.
                while synced.as_ref().is_err_and(SyncError::is_reset) {
                    synced = shared.source.sync().await;
                }
                synced.map_err(|error| Status::unavailable(error.to_string()))?;
            }
            if request.start_revision > 0 {
                let epoch = shared.source.hub().epoch();
                let compaction = &shared.compaction;
                let has_passed = compaction.has_passed(&upstream, epoch, &token, &request);
                if has_passed.await? {
                    return Ok(Verdict::Compacted);
                }
            }
            Ok(verdict)
        }))
    }

    fn read_earlier(&self, token: &Token, request: &WatchCreateRequest) -> Option<Earlier> {
        let (upstream, token) = (self.upstream.clone(), token.clone());
        let events = self.shared.earlier.open(upstream, token, request);
        Some(Box::pin(events))
    }

    fn without_leader(&self) -> Option<BoxFuture<Status>> {
        let mut state = self.shared.state.clone();
        Some(Box::pin(async move {
            if state.wait_for(|state| !state.has_leader).await.is_err() {
                // The proxy has ended. So do its streams, behind everything that was published.
                pending::<()>().await;
            }
            RequestError::NoLeader.into()
        }))
    }
}
