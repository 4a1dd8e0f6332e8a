//! The loop on a client's thread: it follows the server, reconnects, and replaces the hub after a restore.

use std::convert::Infallible;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvwatch::source::Sink;
use kvwatch::{Backoff, Bookmark, Builder, Publisher, Selector};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::backlog::Backlog;
use super::error::ClientError;
use super::publishing::Publishing;
use super::reader::StateReader;
use super::session::{Server, Session, contains};
use super::shared::{Link, Shared};
use crate::protocol::decode::{Hello, Message};
use crate::protocol::query::{Barrier, Query};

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
    fn start_hub(
        &self,
        hello: &Hello,
        keys: &Selector,
        link: &Link,
    ) -> Result<(Publisher, Backlog), ClientError> {
        let start = hello
            .start
            .ok_or_else(|| ClientError::not_kvwatch("it has no start"))?;
        let mut builder = (self.engine)().last_commit(start).epoch(hello.epoch);
        let backlog = Backlog::new(Arc::clone(link), self.query.prev);
        if !builder.has_replay() {
            builder = builder.replay(backlog.clone());
        }
        let spawned = builder.followed_keys(keys.clone()).spawn();
        let (mut publisher, _) = spawned.map_err(ClientError::start)?;
        if !publisher.adopt_lineage(hello.lineage.clone()) {
            return Err(ClientError::not_kvwatch("its lineage lacks its epoch"));
        }
        Ok((publisher, backlog))
    }
}

pub(super) struct Follower {
    pub(super) shared: Arc<Shared>,
    plan: Plan,
    pub(super) publishing: Publishing,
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
            let mut opened = server.open(&plan.query).await;
            if mem::take(&mut plan.query.barrier) == Barrier::Always
                && opened.as_ref().is_err_and(ClientError::is_behind)
            {
                opened = server.open(&plan.query).await;
            }
            let (hello, session) = opened?;
            if hello.start.is_some() || plan.query.after.is_none() {
                break (hello, session);
            }
            bookmarks.retain(|bookmark| contains(&hello.lineage, *bookmark));
        };
        // Later requests name the keys, so that a changed permission cannot change them silently.
        let keys = plan.query.keys.take().or(hello.keys.take());
        let keys = keys.ok_or_else(|| ClientError::not_kvwatch("it names no keys"))?;
        plan.query.keys = Some(keys.clone());
        let link = Link::default();
        let (publisher, backlog) = plan.start_hub(&hello, &keys, &link)?;
        let sink = Sink::new(publisher).backoff(plan.backoff);
        let shared = Arc::new(Shared {
            server,
            runtime: Handle::current(),
            keys,
            state_bytes,
            source: sink.source(),
            link,
            has_state: hello.has_state.into(),
            reconnect: Notify::new(),
        });
        let sink = sink.reader(StateReader(Arc::clone(&shared)));
        let publishing = Publishing::new(
            sink,
            backlog,
            hello,
            session.clock,
            shared.server.stale_after,
        );
        Ok((
            Self {
                shared,
                plan,
                publishing,
            },
            session,
        ))
    }

    /// Follows the server until the future is dropped. The hub's watchers then get what was published, and end.
    pub(super) async fn run(mut self, session: Session) -> Infallible {
        let mut session = Ok(session);
        loop {
            let followed = match session {
                Ok(session) => self.follow(session).await,
                Err(error) => Err(error),
            };
            self.publishing.disconnect();
            let Err(error) = followed else {
                session = self.reconnect().await;
                self.publishing.clock.is_renewal = true;
                continue;
            };
            let sink = &mut self.publishing.sink;
            let delay = match error.is_final() {
                true => sink.refused(error),
                false => sink.failed(error),
            };
            tokio::time::sleep(delay).await;
            session = self.reconnect().await;
        }
    }

    async fn reconnect(&mut self) -> Result<Session, ClientError> {
        let Self {
            shared,
            plan,
            publishing,
        } = self;
        loop {
            plan.query.after = publishing.sink.publisher().map(|it| it.hub().bookmark());
            let (hello, session) = shared.server.open(&plan.query).await?;
            publishing.clock = session.clock;
            shared.has_state.store(hello.has_state, Ordering::Relaxed);
            if plan.query.after.is_none() {
                let (publisher, backlog) = plan.start_hub(&hello, &shared.keys, &shared.link)?;
                publishing.start(publisher, backlog, hello);
                return Ok(session);
            }
            if hello.start.is_some() && publishing.greet(hello) {
                return Ok(session);
            }
            publishing.reset().await;
        }
    }

    /// Returns `Ok` if nothing has failed, but the clock or a reader needs a new request.
    async fn follow(&mut self, mut session: Session) -> Result<(), ClientError> {
        let publishing = &mut self.publishing;
        let mut reconnect = pin!(self.shared.reconnect.notified());
        loop {
            let message = tokio::select! {
                biased;
                () = &mut reconnect => return Ok(()),
                message = session.next() => message?,
            };
            let published = match message {
                Message::Transaction(revision, changes) => {
                    publishing.publish(revision, changes).await
                }
                Message::Progress(revision, proof) => {
                    let published = publishing.publish(revision, Vec::new()).await;
                    // The next request resumes from this revision. The server may have dropped earlier ones.
                    if published.is_ok() && publishing.needs_new_clock(proof) {
                        return Ok(());
                    }
                    published.map(|()| publishing.credit(proof))
                }
                Message::Lagged { first, last, heals } => publishing.lag(first, last, heals).await,
                Message::Oversized(revision) => {
                    tracing::warn!(
                        revision,
                        "watchers get a lag for a transaction above HttpSource::transaction_bytes"
                    );
                    publishing.lag(revision, revision, false).await
                }
                Message::Hello(hello) => match publishing.greet(hello) {
                    true => Ok(()),
                    false => break,
                },
                Message::Status(liveness, proof) => match publishing.set_status(liveness, proof) {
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
            publishing.check_caught_up();
        }
        publishing.reset().await;
        Err(ClientError::unreachable("its history was replaced"))
    }
}
