//! Events from before the hub's history, for one watch: etcd sends them over a watch of its own.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_core::Stream;
use kvwatch::LogPause;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::compaction::is_compacted_at;
use super::split::SplitWatches;
use super::upstream::Upstream;
use crate::services::{EarlierStep, Token};
use crate::source::{Abilities, OpenWatch};
use crate::wire::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::wire::etcdserverpb::watch_client::WatchClient;
use crate::wire::etcdserverpb::{StatusRequest, WatchCreateRequest, WatchResponse};
use crate::wire::mvccpb::Event;

/// The number of watches that catch up at a time. The others wait their turn: otherwise ten thousand clients
/// that return at once would all make etcd read its history.
const TURNS: usize = 64;
/// The longest turn, after which the watch continues without one. A client that does not read for this long
/// loses its watch at etcd, and waits for a new turn.
const PATIENCE: Duration = Duration::from_secs(10);
/// The longest time for a watch to be opened.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between a failure and the next try.
const RETRY: Duration = Duration::from_millis(500);
/// A watch that is silent for this long ends its turn, and asks etcd whether it has sent everything.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The most bytes of a response that is not fragmented: a thousand revisions of etcd's usual transactions.
/// Fragments cost etcd the square of their events, so they are asked for only beyond.
const MAX_WHOLE: usize = 16 * 1024 * 1024;

/// The turns of all clients of a proxy.
#[derive(Clone)]
pub(super) struct EarlierWatches {
    turns: Arc<Semaphore>,
    /// The pause after the warning that watches wait.
    log: Arc<Mutex<LogPause>>,
}

/// The events of one watch, step by step.
pub(super) struct EarlierEvents {
    steps: mpsc::Receiver<EarlierStep>,
    /// A task reads, so that a turn ends even if the client never polls again.
    _reading: JoinSet<()>,
}

struct Reader {
    watches: EarlierWatches,
    /// With the time at which it began.
    turn: Option<(OwnedSemaphorePermit, Instant)>,
    upstream: Upstream,
    token: Token,
    /// The client's request, from the next revision on.
    request: WatchCreateRequest,
    /// With what its member can do.
    watch: Option<(OpenWatch, Abilities)>,
    /// Whether the watch has not sent anything yet.
    is_first: bool,
    /// The events of one revision that may have more.
    incomplete: Vec<Event>,
}

impl EarlierWatches {
    pub(super) fn new() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(TURNS)),
            log: Arc::default(),
        }
    }

    /// Reads the events of a watch from etcd, once it is its turn.
    pub(super) fn open(
        &self,
        upstream: Upstream,
        token: Token,
        request: &WatchCreateRequest,
    ) -> EarlierEvents {
        let reader = Reader {
            watches: self.clone(),
            turn: None,
            upstream,
            token,
            request: WatchCreateRequest {
                watch_id: 0,
                progress_notify: true,
                fragment: false,
                ..request.clone()
            },
            watch: None,
            is_first: true,
            incomplete: Vec::new(),
        };
        let (sender, steps) = mpsc::channel(1);
        EarlierEvents {
            steps,
            _reading: JoinSet::from_iter([reader.run(sender)]),
        }
    }

    /// Waits for a turn, in order of arrival.
    async fn turn(&self) -> Option<(OwnedSemaphorePermit, Instant)> {
        if self.turns.available_permits() == 0 && self.log.lock().is_over() {
            tracing::warn!(
                "watches of old revisions wait their turn at etcd: a longer history and backfill avoid that"
            );
        }
        let permit = Arc::clone(&self.turns).acquire_owned().await.ok()?;
        Some((permit, Instant::now()))
    }
}

impl Stream for EarlierEvents {
    type Item = EarlierStep;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<EarlierStep>> {
        self.steps.poll_recv(cx)
    }
}

impl Reader {
    /// Sends steps until the client is gone. It reads only when the client has taken the last step.
    async fn run(mut self, steps: mpsc::Sender<EarlierStep>) {
        loop {
            match timeout(PATIENCE, steps.reserve()).await {
                Ok(Ok(place)) => place.send(self.step().await),
                Ok(Err(_)) => return,
                Err(_) => self.close(),
            }
            self.turn.take_if(|turn| turn.1.elapsed() > PATIENCE);
        }
    }

    /// Frees the watch and the turn. The next watch starts with the first revision that was not passed on.
    fn close(&mut self) {
        (self.watch, self.turn) = (None, None);
        self.incomplete.clear();
    }

    /// Goes on until there is something to tell. Failures are tried again for ever, as those of the
    /// source are.
    async fn step(&mut self) -> EarlierStep {
        loop {
            match self.receive().await {
                Ok(Some(step)) => return step,
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "a watch below the history is opened again");
                    self.close();
                    // Said of a response beyond the limit.
                    self.request.fragment |= error.code() == tonic::Code::OutOfRange;
                    sleep(RETRY).await;
                }
            }
        }
    }

    async fn receive(&mut self) -> Result<Option<EarlierStep>, Status> {
        let watch = match &mut self.watch {
            Some(watch) => watch,
            None => {
                self.turn = self.watches.turn().await;
                let opening = open(&self.upstream, &self.token, &self.request);
                let late = |_| Status::deadline_exceeded("no member has opened the watch in time");
                let opened = timeout(OPEN_TIMEOUT, opening).await.map_err(late)??;
                self.is_first = true;
                self.watch.insert(opened)
            }
        };
        let response = loop {
            match timeout(PROGRESS_INTERVAL, watch.0.receive()).await {
                Ok(response) => break response?,
                Err(_) => self.turn = None,
            }
            // A quiet watch would wait for etcd's periodic notice.
            if watch.1.answers_progress {
                watch.0.request_progress();
            }
        };
        let keeps_deletes = watch.1.keeps_deletes;
        let has_begun = !response.created && !response.canceled;
        if has_begun
            && mem::take(&mut self.is_first)
            && !keeps_deletes
            && !self.has_whole_start(&response)
            && self.is_start_compacted().await?
        {
            let oldest = self.request.start_revision.cast_unsigned() + 1;
            return Ok(Some(EarlierStep::Compacted(oldest)));
        }
        Ok(self.interpret(response, keeps_deletes))
    }

    /// Whether etcd was compacted at the first revision of the watch, or just before. It takes such a watch,
    /// and old versions lack the deletes of that revision.
    ///
    /// If etcd before 3.4.36 or 3.5.18 is compacted at 100, the proxy therefore cancels a watch from 100 as compacted, and
    /// names 101 as the oldest revision.
    async fn is_start_compacted(&self) -> Result<bool, Status> {
        let start = self.request.start_revision;
        let (upstream, token) = (&self.upstream, &self.token);
        Ok(start > 1 && is_compacted_at(upstream, token, &self.request.key, start - 1).await?)
    }

    /// Whether the first response has everything that the first revision has done to the keys of the watch:
    /// a revision changes one key once.
    fn has_whole_start(&self, response: &WatchResponse) -> bool {
        let first = response.events.first().and_then(|event| event.kv.as_ref());
        self.request.range_end.is_empty()
            && first.is_some_and(|kv| kv.mod_revision == self.request.start_revision)
    }

    /// `None` if the response says nothing that counts. Of a fragment, only whole revisions are passed on.
    fn interpret(&mut self, response: WatchResponse, keeps_deletes: bool) -> Option<EarlierStep> {
        let start = self.request.start_revision;
        if response.canceled {
            // Without a compaction the watch was refused: since the client created it, its token has run
            // out, or a permission was withdrawn. Clients take that for the end of the watch, and etcd
            // would not have asked again. So the client reads its keys again, with a new token if it may.
            let oldest = match response.compact_revision {
                0 => start,
                // The client is told a revision that is served.
                compacted => compacted.max(start) + i64::from(!keeps_deletes),
            };
            return Some(EarlierStep::Compacted(oldest.cast_unsigned()));
        }
        if response.created {
            return None;
        }
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let mut events = mem::take(&mut self.incomplete);
        events.extend(response.events);
        let upto = match events.last().map(revision) {
            Some(last) if response.fragment => last - 1,
            Some(last) => last,
            // Progress, which etcd sends behind the events. This member can be behind the last one.
            None => response.header?.revision.max(start - 1),
        };
        let complete = events.partition_point(|event| revision(event) <= upto);
        self.incomplete = events.split_off(complete);
        if events.is_empty() && response.fragment {
            return None;
        }
        self.request.start_revision = upto + 1;
        let upto = upto.cast_unsigned();
        Some(EarlierStep::Events { events, upto })
    }
}

async fn open(
    upstream: &Upstream,
    token: &Token,
    request: &WatchCreateRequest,
) -> Result<(OpenWatch, Abilities), Status> {
    let split = SplitWatches {
        upstream: upstream.clone(),
        max_response: if request.fragment {
            usize::MAX
        } else {
            MAX_WHOLE
        },
    };
    // One event is never split.
    let mut client = WatchClient::new(split).max_decoding_message_size(usize::MAX);
    let watch = OpenWatch::open(request.clone(), |mut requests| {
        token.add_to(requests.metadata_mut());
        async move { client.watch(requests).await }
    });
    let watch = watch.await?;
    let mut status = tonic::Request::new(StatusRequest {});
    token.add_to(status.metadata_mut());
    let status = MaintenanceClient::new(upstream.clone())
        .status(status)
        .await;
    // Some versions tell it only to the root role.
    let abilities = status.map(|status| Abilities::of(&status.get_ref().version));
    Ok((watch, abilities.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::etcdserverpb::ResponseHeader;
    use crate::wire::mvccpb::KeyValue;

    fn reader(start_revision: i64) -> Reader {
        Reader {
            watches: EarlierWatches::new(),
            turn: None,
            upstream: Upstream::new(Vec::new()),
            token: Token::default(),
            request: WatchCreateRequest {
                start_revision,
                ..WatchCreateRequest::default()
            },
            watch: None,
            is_first: false,
            incomplete: Vec::new(),
        }
    }

    /// The revisions that are passed on of a response with these, and up to which that is everything.
    fn pass(reader: &mut Reader, revisions: &[i64], fragment: bool) -> Option<(Vec<i64>, u64)> {
        let event = |&mod_revision| Event {
            kv: Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        let response = WatchResponse {
            header: Some(ResponseHeader {
                revision: 8,
                ..ResponseHeader::default()
            }),
            events: revisions.iter().map(event).collect(),
            fragment,
            ..WatchResponse::default()
        };
        let Some(EarlierStep::Events { events, upto }) = reader.interpret(response, true) else {
            return None;
        };
        let passed = events
            .into_iter()
            .map(|event| event.kv.unwrap().mod_revision);
        Some((passed.collect(), upto))
    }

    #[test]
    fn atomic_a_transaction_is_passed_on_once_its_last_fragment_is_there() {
        let mut reader = reader(2);
        assert_eq!(pass(&mut reader, &[2, 4, 5], true), Some((vec![2, 4], 4)));
        assert_eq!(pass(&mut reader, &[5, 5], true), None);
        // If the connection is lost here, the next one begins with the whole transaction.
        assert_eq!(reader.request.start_revision, 5);
        let last = pass(&mut reader, &[5, 6], false);
        assert_eq!(last, Some((vec![5, 5, 5, 5, 6], 6)));
        assert_eq!(pass(&mut reader, &[], false), Some((vec![], 8)));
    }

    #[test]
    fn ordered_a_member_that_is_behind_sends_nothing_twice() {
        let mut reader = reader(21);
        assert_eq!(pass(&mut reader, &[], false), Some((vec![], 20)));
        assert_eq!(reader.request.start_revision, 21);
    }
}
