//! The server's history, as the log of a client's hub. A restarted relay thus serves changes from before its start.

use std::ops::RangeInclusive;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::{
    Bookmark, Change, PrevValue, Replay, ReplayError, ReplayRequest, Replayed, Revision,
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::error::ClientError;
use super::session::contains;
use super::shared::{Link, Shared};
use crate::protocol::decode::{ITEM_BYTES, Message};
use crate::protocol::query::Query;

/// How long a read waits for a new fetch, on a thread that may serve other tasks. The fetch continues after that, and a
/// later read takes its result.
const BLOCKING: Duration = Duration::from_millis(5);
/// How long a fetch may run, and how long its result is kept.
const LIFETIME: Duration = Duration::from_secs(60);
/// The pause after a failure, because the engine retries 50 times per second.
const REST: Duration = Duration::from_millis(250);
/// The end of a step is often a change of other keys.
const PROGRESS: Duration = Duration::from_millis(10);

/// The backlog of one hub. It has nothing until the link is set.
#[derive(Clone)]
pub(super) struct Backlog {
    link: Link,
    prev: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The last revisions that the server could not send. Not every watcher has to ask for them again.
    gap: Option<RangeInclusive<Revision>>,
    /// The grant begins after this revision, so the server refuses every read from here or earlier.
    refused: Revision,
    /// Fetches that have outlasted their read.
    pending: Vec<Fetch>,
}

struct Fetch {
    revisions: RangeInclusive<Revision>,
    began: Instant,
    result: Receiver<Result<Step, ClientError>>,
}

enum Step {
    Read(Replayed),
    /// The server lacks the changes from the first wanted revision up to this one.
    Gone(Revision),
    /// The grant begins after the first wanted revision. The server does not say where, so a later read may succeed.
    Refused,
}

impl Backlog {
    pub(super) fn new(link: Link, prev: bool) -> Self {
        let state = Arc::default();
        Self { link, prev, state }
    }

    pub(super) fn note_gap(&self, gap: RangeInclusive<Revision>) {
        self.state.lock().gap = Some(gap);
    }

    fn take_pending(&self, request: &ReplayRequest<'_>) -> Option<Fetch> {
        let pending = &mut self.state.lock().pending;
        pending.retain(|it| it.began.elapsed() < LIFETIME);
        let fits =
            |it: &Fetch| *it.revisions.start() == request.from && *it.revisions.end() <= request.to;
        Some(pending.swap_remove(pending.iter().position(fits)?))
    }

    /// Fetches all followed keys, so that the step suits every watcher.
    fn start(&self, shared: Arc<Shared>, request: &ReplayRequest<'_>) -> Fetch {
        let (epoch, max_bytes) = (shared.source.hub().epoch(), request.max_bytes);
        let [after, last] =
            [request.from - 1, request.to].map(|revision| Bookmark { epoch, revision });
        let query = Query {
            keys: Some(shared.keys.clone()),
            after: Some(after),
            state: false,
            prev: self.prev,
            progress: Some(PROGRESS),
            lineage: true,
            ..Query::default()
        };
        let (report, result) = mpsc::channel();
        shared.runtime.clone().spawn(async move {
            let step = fetch(&shared, &query, after.revision, last, max_bytes);
            let late = |_| Err(ClientError::unreachable("older changes do not arrive"));
            let step = timeout(LIFETIME, step).await.unwrap_or_else(late);
            if step.is_err() {
                sleep(REST).await;
            }
            drop(report.send(step));
        });
        Fetch {
            revisions: request.from..=request.to,
            began: Instant::now(),
            result,
        }
    }
}

impl Replay for Backlog {
    /// Only the server knows, and registering a watch must not wait for it.
    fn oldest(&self) -> Revision {
        self.link.get().map_or(Revision::MAX, |_| 1)
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let gone = |last: Revision| Err(ReplayError::Compacted { oldest: last + 1 });
        let closed = || ReplayError::Failed(ClientError::Closed.into());
        if request.from <= self.state.lock().refused {
            return gone(request.to);
        }
        let gap = self.state.lock().gap.clone();
        let shared = match (self.link.get(), gap) {
            (None, _) => return gone(request.to),
            (_, Some(gap)) if gap.contains(&request.from) => return gone(*gap.end()),
            (Some(shared), _) => Weak::upgrade(shared).ok_or_else(closed)?,
        };
        let (fetch, patience) = match self.take_pending(&request) {
            Some(fetch) => (fetch, Duration::ZERO),
            None => (self.start(shared, &request), BLOCKING),
        };
        match fetch.result.recv_timeout(patience) {
            Ok(Ok(Step::Read(replayed))) => Ok(replayed),
            Ok(Ok(Step::Gone(last))) => {
                self.note_gap(request.from..=last);
                gone(last)
            }
            Ok(Ok(Step::Refused)) => {
                let mut state = self.state.lock();
                state.refused = state.refused.max(request.from);
                gone(request.to)
            }
            Ok(Err(error)) => Err(ReplayError::Unavailable(error.into())),
            Err(RecvTimeoutError::Timeout) => {
                self.state.lock().pending.push(fetch);
                Err(ReplayError::Unavailable("the server is slow".into()))
            }
            Err(RecvTimeoutError::Disconnected) => Err(closed()),
        }
    }
}

/// Reads one step after a revision, at most up to `last`. It costs a connection, so only bytes limit it.
async fn fetch(
    shared: &Shared,
    query: &Query,
    after: Revision,
    last: Bookmark,
    max_bytes: usize,
) -> Result<Step, ClientError> {
    let (hello, mut session) = shared.server.open(query).await?;
    let (mut transactions, mut upto, mut bytes) = (Vec::new(), after, 0);
    let mut message = Message::Hello(hello);
    loop {
        let mut gap = None;
        match message {
            Message::Hello(hello) if contains(&hello.lineage, last) => {}
            Message::Status { .. } => {}
            Message::Transaction(revision, changes) => {
                if upto < revision && revision <= last.revision {
                    bytes += changes.iter().map(size).sum::<usize>();
                    transactions.push((revision, changes));
                }
                upto = upto.max(revision);
            }
            Message::Progress(revision, _) => upto = upto.max(revision),
            Message::Lagged { first, last, heals } => gap = Some((first, last + u64::from(heals))),
            Message::Oversized(revision) => gap = Some((revision, revision)),
            Message::Reset if upto == after => return Ok(Step::Refused),
            _ => return Err(ClientError::unreachable("its history was replaced")),
        }
        match gap {
            Some((first, end)) if upto == after && first <= after + 1 => {
                return Ok(Step::Gone(end));
            }
            Some((first, _)) => upto = upto.max(first.saturating_sub(1)),
            None => {}
        }
        if gap.is_some() || upto >= last.revision || bytes >= max_bytes {
            let upto = upto.min(last.revision);
            return Ok(Step::Read(Replayed { transactions, upto }));
        }
        message = session.next().await?;
    }
}

fn size(change: &Change) -> usize {
    let prev = match change.prev_value() {
        PrevValue::Value(prev) => prev.len(),
        _ => 0,
    };
    ITEM_BYTES + change.key().len() + change.value().map_or(0, Bytes::len) + prev
}
