//! The loop on a client's thread: it follows the server, reconnects, and replaces the hub after a restore.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kvwatch::{Backoff, Bookmark, Builder, Hub, Selector};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::error::ClientError;
use super::publishing::Publishing;
use super::session::{Server, Session, contains};
use super::shared::Shared;
use crate::protocol::decode::{Hello, Message};
use crate::protocol::query::Query;

/// A connection that lasts this long, or moves the hub, ends a row of failures.
const STABLE: Duration = Duration::from_secs(1);

pub(super) type Engine = Arc<dyn Fn() -> Builder + Send + Sync>;

/// The options that the follower needs for as long as it runs.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) query: Query,
    pub(super) engine: Engine,
    pub(super) backoff: Backoff,
}

impl Plan {
    /// Starts a hub at the start of a stream.
    fn start_hub(&self, hello: Hello, keys: &Selector) -> Result<Publishing, ClientError> {
        let start = hello
            .start
            .ok_or_else(|| ClientError::not_kvwatch("it has no start"))?;
        let builder = (self.engine)().start_revision(start).epoch(hello.epoch);
        let spawned = builder.followed_keys(keys.clone()).spawn();
        let (mut publisher, _) = spawned.map_err(ClientError::start)?;
        if !publisher.adopt_lineage(hello.lineage) {
            return Err(ClientError::not_kvwatch("its lineage lacks its epoch"));
        }
        Ok(Publishing::new(publisher))
    }
}

pub(super) struct Follower {
    pub(super) shared: Arc<Shared>,
    plan: Plan,
    /// `None` between the end of a hub and the start of the next.
    publishing: Option<Publishing>,
    hub: watch::Sender<Hub>,
}

impl Follower {
    /// Connects after the oldest bookmark that the server accepts, or else at the present.
    pub(super) async fn connect(
        server: Server,
        mut plan: Plan,
        mut bookmarks: Vec<Bookmark>,
        state_bytes: usize,
    ) -> Result<(Self, Session), ClientError> {
        bookmarks.sort_unstable_by_key(|bookmark| std::cmp::Reverse(bookmark.revision));
        let (mut hello, session) = loop {
            plan.query.after = bookmarks.pop();
            let (hello, session) = server.open(&plan.query).await?;
            if hello.start.is_some() || plan.query.after.is_none() {
                break (hello, session);
            }
            bookmarks.retain(|bookmark| contains(&hello.lineage, *bookmark));
        };
        // Later requests name the keys, so that a changed permission cannot change them silently.
        let keys = plan.query.keys.take().or(hello.keys.take());
        let keys = keys.ok_or_else(|| ClientError::not_kvwatch("it names no keys"))?;
        plan.query.keys = Some(keys.clone());
        let has_state = hello.has_state.into();
        let publishing = plan.start_hub(hello, &keys)?;
        let hub = watch::Sender::new(publishing.publisher.hub());
        let shared = Shared {
            server,
            runtime: Handle::current(),
            keys,
            state_bytes,
            hub: hub.subscribe(),
            error: Mutex::new(None),
            has_state,
        };
        let follower = Self {
            shared: Arc::new(shared),
            plan,
            publishing: Some(publishing),
            hub,
        };
        Ok((follower, session))
    }

    /// Follows the server until the future is dropped. The hub's watchers then get what was published, and end.
    pub(super) async fn run(mut self, session: Session) -> Infallible {
        let (mut session, mut failures) = (Ok(session), 0_u32);
        loop {
            let error = match session {
                Ok(session) => {
                    *self.shared.error.lock() = None;
                    let (since, before) = (Instant::now(), self.position());
                    let Err(error) = self.follow(session).await;
                    if since.elapsed() >= STABLE || self.position() != before {
                        failures = 0;
                    }
                    error
                }
                Err(error) => error,
            };
            if let Some(publishing) = &mut self.publishing {
                publishing.publisher.await_lineage();
            }
            failures = failures.saturating_add(1);
            // Random, so that the clients of a restarted server do not return together.
            let delay = self.plan.backoff.delay(failures) / 64 * fastrand::u32(32..=64);
            tracing::warn!(%error, failures, ?delay, "kvwatch's HTTP client is disconnected");
            *self.shared.error.lock() = Some(error);
            tokio::time::sleep(delay).await;
            session = self.reconnect().await;
        }
    }

    fn position(&self) -> Option<Bookmark> {
        Some(self.publishing.as_ref()?.publisher.hub().bookmark())
    }

    async fn reconnect(&mut self) -> Result<Session, ClientError> {
        loop {
            self.plan.query.after = self.position();
            let (hello, session) = self.shared.server.open(&self.plan.query).await?;
            self.shared
                .has_state
                .store(hello.has_state, Ordering::Relaxed);
            let Some(publishing) = &mut self.publishing else {
                let publishing = self.plan.start_hub(hello, &self.shared.keys)?;
                self.hub.send_replace(publishing.publisher.hub());
                self.publishing = Some(publishing);
                return Ok(session);
            };
            if hello.start.is_some() && publishing.publisher.adopt_lineage(hello.lineage) {
                publishing.restart();
                return Ok(session);
            }
            self.reset().await;
        }
    }

    async fn follow(&mut self, mut session: Session) -> Result<Infallible, ClientError> {
        while let Some(publishing) = &mut self.publishing {
            let published = match session.next().await? {
                Message::Transaction(revision, changes) => {
                    publishing.publish(revision, changes).await
                }
                Message::Progress(revision) => publishing.publish(revision, Vec::new()).await,
                Message::Lagged { first, last, heals } => publishing.lag(first, last, heals).await,
                Message::Oversized(revision) => {
                    tracing::warn!(
                        revision,
                        "watchers get a lag for a transaction above HttpSource::transaction_bytes"
                    );
                    publishing.lag(revision, revision, false).await
                }
                Message::Hello(hello) => match publishing.publisher.adopt_lineage(hello.lineage) {
                    true => Ok(()),
                    false => break,
                },
                Message::Reset => break,
                _ => {
                    return Err(ClientError::not_kvwatch(
                        "it has a state that was not requested",
                    ));
                }
            };
            if let Err(refused) = published {
                tracing::error!(?refused, "the local hub has failed, and is replaced");
                break;
            }
        }
        self.reset().await;
        Err(ClientError::unreachable("its history was replaced"))
    }

    /// Ends the hub, because its revisions mean something else on the server now.
    async fn reset(&mut self) {
        if let Some(publishing) = self.publishing.take() {
            tracing::warn!(
                "the server's history was replaced: watchers end, and a new hub follows"
            );
            // It fails only if the hub has ended before.
            let _ = publishing.publisher.reset_async().await;
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        *self.shared.error.lock() = Some(ClientError::Closed);
    }
}
