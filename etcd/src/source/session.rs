//! The I/O of a source: its connection to etcd, its watch and its timers.
//!
//! The [`Machine`] decides what to do next, without any I/O. In each *step*, the *session* performs one [`Call`] of the
//! machine, and hands it the result. For example, a new source connects, lists its keys, opens a watch, and then
//! receives one response per step. After a failure, the session connects to the next member.
//!
//! - The *cursor* is the revision up to which the source has every change.
//! - A *history* is etcd's sequence of revisions. Restoring a backup replaces it.
//! - The *anchor* is the last published event. A resumed watch must repeat it, to show that the history is the same.
//! - A *probe* reads etcd's revision, to [prove freshness](super::proofs) and to [detect a stalled watch](stall).
//! - A *progress request* asks etcd which revision the watch has reached. It moves the cursor while the range is quiet.
//! - The *fence* is a key in the range that the source writes if etcd cannot answer progress requests. The event of
//!   that write moves the cursor instead.

mod grpc_proxy;
mod stall;

use std::future::{pending, poll_fn};
use std::mem;
use std::time::{Duration, Instant};

use kvwatch::mirror::Snapshot;
use kvwatch::source::{Freshness, Sink};
use kvwatch::{BuildError, EndReason, Publisher, Revision};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, timeout_at};
use tonic::Status;

use self::grpc_proxy::own_range;
use super::answers::{from_etcd, is_compacted, is_final, is_too_large};
use super::audit::Audits;
use super::backlog::Backlog;
use super::connection::Connection;
use super::error::ConnectError;
use super::freshness::{Observation, ProbeStart, Prober, StallBackoff};
use super::machine::{Call, Machine};
use super::members::Members;
use super::open_watch::OpenWatch;
use super::options::EtcdSource;
use super::previous::Bulk;
use super::proofs::Proofs;
use super::reads::Reads;
use super::silence::Silence;
use super::window::Window;
use crate::keys::KeyRange;
use crate::wire::etcdserverpb::WatchResponse;

/// A watch that stays live for longer than this resets the backoff between connections.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);
/// How long a resumed watch may be silent before it repeats the anchor. After that, the source checks the history with reads.
const ANCHOR_TIMEOUT: Duration = Duration::from_secs(2);
/// A progress request counts as unanswered after this time. `etcd grpc-proxy` never answers.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between progress requests while a caller or a probe waits for a revision.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failed write of the fence.
const FENCE_RETRY: Duration = Duration::from_secs(2);
/// The time between progress requests while nobody waits. Without them, the cursor of a quiet range would stand
/// still, and a compaction would pass it.
const IDLE_PROGRESS_INTERVAL: Duration = Duration::from_mins(5);
/// A batch of responses whose previous values are read together ends at this size.
const BATCH_BYTES: usize = 1024 * 1024;

pub(super) struct Session {
    pub(super) options: EtcdSource,
    pub(super) range: KeyRange,
    pub(super) members: Members,
    pub(super) machine: Machine,
    connection: Option<Connection>,
    /// The connection for reads by the source's users. `None` until etcd is known to have the hub's history.
    connections: watch::Sender<Option<Connection>>,
    /// The cached values for those reads, if the source caches values.
    values: watch::Sender<Option<Snapshot>>,
    /// Where the current listing of the range continues.
    window: Window,
    watch: Option<OpenWatch>,
    /// The time since the watch last sent bytes.
    silence: Silence,
    backlog: Backlog,
    /// Whether a response of a watch has exceeded `message_bytes`. Only then does the source ask etcd to split
    /// responses into fragments, because etcd's cost for that is quadratic in the number of events.
    needs_fragments: bool,
    bulk: Bulk,
    /// Whether the source reads the previous values of this watch itself.
    reads_previous: bool,
    /// Whether `reads_previous` must change, which takes a new watch. Only a response sets this flag: during
    /// silence, etcd may be preparing a large response, and a new watch would discard that work.
    must_reopen: bool,
    /// The number of failures since the watch was healthy.
    pub(super) failures: u32,
    /// When the watch became live. `None` after a failure, or after the history was replaced.
    pub(super) live_since: Option<Instant>,
    /// Whether the watch was live before.
    pub(super) was_live: bool,
    prober: Prober,
    /// The revision that the [stall checks](stall) expect the watch to reach.
    target: Option<Observation>,
    proofs: Proofs,
    stall_backoff: StallBackoff,
    /// When the last stall check started.
    last_check: Instant,
    /// The last moment at which the source is known to have had every change of etcd.
    pub(super) fresh_as_of: Option<Instant>,
    /// The number of events received, and the bytes of their keys and values.
    pub(super) received: (u64, u64),
    audits: Option<Audits>,
    /// When progress may be requested again.
    next_request: tokio::time::Instant,
    /// When the first progress request since the last response of the watch was sent.
    unanswered_since: Option<Instant>,
    /// When progress was requested last.
    last_request: Option<Instant>,
    /// When a stall check may read another member's keys again.
    next_survey: Instant,
}

/// The reason for which a step has failed.
pub(super) enum StepError {
    Etcd(Status),
    Engine(EndReason),
}

impl From<Status> for StepError {
    fn from(status: Status) -> Self {
        Self::Etcd(from_etcd(status))
    }
}

/// What ended the wait for a response.
enum Wakeup<T> {
    Received(Result<T, Status>),
    /// A progress request is due.
    Wanted,
    /// An audit has found a difference at this revision.
    Differs(Revision),
    /// A probe has returned etcd's revision, or has failed.
    Probed(ProbeStart, Result<Revision, Status>),
    /// A resumed watch has not repeated the anchor in time.
    AnchorLate,
}

impl Session {
    pub(super) fn new(options: EtcdSource, range: KeyRange, members: Members) -> Self {
        Self {
            machine: Machine::new(options.config(), options.begin),
            audits: options.audit.map(Audits::every),
            prober: Prober::new(options.silence, options.stale_after),
            options,
            range,
            members,
            connection: None,
            connections: watch::Sender::new(None),
            values: watch::Sender::new(None),
            window: Window::default(),
            watch: None,
            silence: Silence::new(),
            backlog: Backlog::new(),
            needs_fragments: false,
            bulk: Bulk::default(),
            reads_previous: false,
            must_reopen: false,
            failures: 0,
            live_since: None,
            was_live: false,
            target: None,
            proofs: Proofs::default(),
            stall_backoff: StallBackoff::default(),
            last_check: Instant::now(),
            fresh_as_of: None,
            received: (0, 0),
            next_request: tokio::time::Instant::now(),
            unanswered_since: None,
            last_request: None,
            next_survey: Instant::now(),
        }
    }

    pub(super) fn reads(&self) -> Reads {
        Reads::new(
            self.connections.subscribe(),
            self.values.subscribe(),
            self.range.clone(),
            self.options.encode(true),
        )
    }

    /// Whether the watch is open, but only writes by others can move its cursor: the member does not answer
    /// progress requests, and there is no fence.
    pub(super) fn lacks_progress(&self) -> bool {
        let can_ask = |connection: &Connection| connection.abilities.answers_progress;
        let answers = self.connection.as_ref().is_some_and(can_ask) && !self.is_unanswered();
        self.machine.is_live() && self.options.fence.is_none() && !answers
    }

    /// Whether the watch has sent nothing for [`PROGRESS_TIMEOUT`] after a progress request.
    fn is_unanswered(&self) -> bool {
        self.unanswered_since
            .is_some_and(|asked| asked.elapsed() >= PROGRESS_TIMEOUT)
    }

    /// Lets the source's users read from the connection.
    pub(super) fn share_connection(&self) {
        self.connections.send_replace(self.connection.clone());
    }

    /// Holds reads of the source's users back until a watch has proved the history.
    fn withhold_connection(&self) {
        self.connections.send_replace(None);
    }

    /// Prepares for the watch of the next history.
    pub(super) fn history_replaced(&mut self) {
        self.proofs = Proofs::default();
        self.live_since = None;
        self.withhold_connection();
    }

    /// Shares the cached values with readers, unless they contain changes that the hub does not have yet.
    pub(super) fn share_values(&self) {
        if self.machine.holds_changes() {
            return;
        }
        if let Some(values) = self.machine.values() {
            self.values.send_replace(Some(values.clone()));
        } else if self.values.borrow().is_some() {
            self.values.send_replace(None);
        }
    }

    /// Starts the engine of a new hub at etcd's `revision`.
    pub(super) fn start_engine(&self, revision: Revision) -> Result<Publisher, BuildError> {
        let epoch = self.machine.epoch();
        // A new etcd is at revision 1 before any change. Its hub starts at 0 and publishes an empty revision 1, so
        // that a watch from revision 1 is not refused as compacted.
        let is_new = revision == 1;
        let builder = (self.options.builder)()
            .last_commit(if is_new { 0 } else { revision })
            .epoch(epoch.unwrap_or_else(|| fastrand::u64(..)));
        let (mut publisher, _) = builder.spawn()?;
        if is_new {
            let nothing = publisher.publish_transactions([(revision, Vec::new())]);
            nothing.expect("a new engine takes the next revision");
        }
        Ok(publisher)
    }

    /// Lists the range before the first hub starts, and returns the revision at which that hub starts.
    ///
    /// Fails once each member has failed, or as soon as etcd refuses for good.
    pub(super) async fn read_keys(&mut self) -> Result<Revision, ConnectError> {
        let mut left = self.members.len();
        loop {
            if let Err(StepError::Etcd(status)) = self.step(None).await {
                left -= 1;
                let endpoint = self.members.name().to_owned();
                let is_refused = self.failed(&status).is_some();
                if is_refused || left == 0 {
                    let status = Box::new(status);
                    return Err(ConnectError::Failed { endpoint, status });
                }
            }
            // If the history is replaced this early, there is no hub to reset.
            self.machine.divergence = None;
            if let Some(revision) = self.machine.start.take() {
                // The hub starts from this listing, so the connection has the hub's history.
                self.share_connection();
                return Ok(revision);
            }
        }
    }

    /// Performs the machine's next call, and hands it the result. `publisher` is `None` while there is no hub.
    ///
    /// - If the call needs a connection and there is none, the machine starts over by connecting.
    /// - If etcd has compacted the revision of a read, the step succeeds. The member works, and the machine chooses
    ///   another read.
    pub(super) async fn step(
        &mut self,
        publisher: Option<&mut Publisher>,
    ) -> Result<(), StepError> {
        let call = self.machine.call();
        // Close an ended watch before the next one opens. `etcd grpc-proxy` would join the two, and the new watch would
        // get nothing (https://github.com/etcd-io/etcd/issues/21813).
        if call != Call::Receive {
            self.watch = None;
        }
        if call == Call::Connect {
            return Ok(self.connect().await?);
        }
        let Some(connection) = &self.connection else {
            self.machine.broke();
            return Ok(());
        };
        let read = match call {
            Call::Connect => Ok(()),
            Call::List {
                from,
                revision,
                keys_only,
            } => {
                if from.is_none() {
                    self.window = Window::default();
                }
                let page = connection.page(&self.range, &mut self.window, revision, keys_only);
                let page = page.await;
                page.map(|page| self.machine.listed(&page.answer, page.left_out))
            }
            Call::Count { revision } => {
                let answer = connection.count(revision).await;
                answer.map(|answer| self.machine.counted(&answer))
            }
            Call::Verify { revision, names } => {
                let answer = connection.verify(revision, names).await;
                answer.map(|answer| self.machine.verified(&answer))
            }
            Call::Search { after } => {
                let too_large = connection.too_large_after(after).await;
                too_large.map(|too_large| self.machine.found(too_large))
            }
            Call::Open { start } => return Ok(self.open(&connection.clone(), start).await?),
            Call::Receive if self.machine.is_live() && self.must_reopen => {
                self.machine.reopen();
                Ok(())
            }
            Call::Receive => return self.receive(publisher).await,
        };
        match read {
            Err(status) if is_compacted(&status) => self.machine.read_compacted(),
            read => read?,
        }
        Ok(())
    }

    /// Connects to the current member, and reads its version and etcd's revision.
    ///
    /// After a failure, it first waits for a random part of the backoff, so that many sources do not return
    /// together.
    async fn connect(&mut self) -> Result<(), Status> {
        self.connection = None;
        self.prober.cancel();
        self.unanswered_since = None;
        if self.failures > 0 {
            let longest = self.options.backoff.delay(self.failures);
            sleep(longest.mul_f64(fastrand::f64())).await;
        }
        let mut connection = self.members.connect(&self.options, &self.range).await?;
        let noted = Freshness::now();
        let probe = connection.probe().await?;
        self.proofs.probes.push(probe.revision, noted);
        self.connection = Some(connection);
        self.machine.probed(probe);
        Ok(())
    }

    /// Opens a watch from revision `start` inclusive.
    async fn open(&mut self, connection: &Connection, start: Revision) -> Result<(), Status> {
        let unread = start.max(self.machine.cursor());
        // A watch that starts far back may meet bulk writes, so its distance helps to decide who reads the previous values.
        self.bulk.note_distance(self.machine.distance(unread));
        (self.reads_previous, self.must_reopen) = (self.should_read_previous(), false);
        let prev_kv = self.options.asks_for_prev_values() && !self.reads_previous;

        let range = if connection.is_grpc_proxy {
            own_range(connection).await?
        } else {
            self.range.to_wire()
        };
        self.silence = Silence::new();
        self.backlog = Backlog::new();
        let silence = self.silence.clone();
        let opened = connection.open(range, start, prev_kv, self.needs_fragments, silence);
        self.watch = Some(opened.await?);
        self.unanswered_since = None;
        self.stall_backoff.note_new_watch();
        self.machine.opened();
        Ok(())
    }

    /// Waits for the next [`Wakeup`] of an open watch, and handles it.
    async fn receive(&mut self, publisher: Option<&mut Publisher>) -> Result<(), StepError> {
        let (Some(watch), Some(connection), Some(publisher)) =
            (&mut self.watch, &self.connection, publisher)
        else {
            self.machine.broke();
            return Ok(());
        };
        let (cursor, not_before) = (self.machine.cursor(), self.next_request);
        let can_ask = connection.abilities.answers_progress || self.options.fence.is_some();
        // etcd ignores a progress request while the watch catches up, so a waiting probe repeats it.
        let proof_waits = connection.abilities.answers_progress && self.proofs.needs_progress();
        let pause = if proof_waits {
            PROGRESS_INTERVAL
        } else {
            IDLE_PROGRESS_INTERVAL
        };
        // A request is due after `pause`, or at `not_before` if a caller waits for a later revision.
        let wanted = async {
            let wanted = poll_fn(|cx| publisher.poll_wanted(cx, cursor));
            match timeout_at(not_before + pause, wanted).await {
                Ok(wanted) => _ = wanted?,
                Err(_) => return Ok(()),
            }
            sleep_until(not_before).await;
            Ok(())
        };
        let difference = async {
            match &mut self.audits {
                Some(audits) => {
                    audits
                        .difference(&self.machine, connection, &self.range)
                        .await
                }
                None => pending().await,
            }
        };
        let wakeup = tokio::select! {
            biased;
            // Probes come first, so that a watch that never pauses cannot starve them.
            (probe, revision) = self.prober.next(connection, cursor) => Wakeup::Probed(probe, revision),
            response = watch.receive() => Wakeup::Received(response),
            () = self.backlog.changed(&self.silence) => return Ok(()),
            wanted = wanted, if can_ask => {
                wanted.map_err(StepError::Engine)?;
                Wakeup::Wanted
            }
            revision = difference => Wakeup::Differs(revision),
            () = self.silence.lasts(ANCHOR_TIMEOUT), if self.machine.awaits_anchor() => {
                Wakeup::AnchorLate
            }
        };
        match wakeup {
            Wakeup::Received(response) => self.handle_response(response).await?,
            Wakeup::Wanted => self.request_progress().await,
            Wakeup::Differs(revision) => self.machine.differs(revision),
            Wakeup::Probed(probe, revision) => self.handle_probe(probe, revision).await?,
            Wakeup::AnchorLate => self.machine.anchor_is_late(),
        }
        Ok(())
    }

    /// Whether the source should read previous values itself, because etcd 3.4 sends them slowly during bulk
    /// writes.
    fn should_read_previous(&self) -> bool {
        let prefers_batches = |connection: &Connection| connection.abilities.prefers_batches;
        self.options.asks_for_prev_values()
            && self.connection.as_ref().is_some_and(prefers_batches)
            && self.bulk.is_on()
    }

    /// Handles a response of the watch. If the source reads previous values itself, it adds them first.
    async fn handle_response(
        &mut self,
        first: Result<WatchResponse, Status>,
    ) -> Result<(), Status> {
        let (true, Some(watch), Some(connection)) =
            (self.reads_previous, &mut self.watch, &self.connection)
        else {
            return self.apply_response(first);
        };
        // Responses that have arrived share the round trips for their previous values.
        let (mut responses, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        while let Some(Ok(response)) = next.take_if(|next| next.is_ok()) {
            bytes += response.encoded_len();
            responses.push(response);
            if bytes < BATCH_BYTES {
                next = watch.try_receive().await;
            }
        }
        // A full etcd refuses these reads, but serves watches. The next watch asks etcd for the values.
        if let Err(error) = connection.add_previous(&mut responses).await {
            self.bulk.note_failure();
            let reason = format!("previous values could not be read: {}", error.message());
            return Err(Status::unavailable(reason));
        }
        for response in responses.into_iter().map(Ok).chain(next) {
            // If a response ends the watch, for example by a compaction, the rest of the batch is dropped.
            if self.machine.call() == Call::Receive {
                self.apply_response(response)?;
            }
        }
        Ok(())
    }

    /// Hands the machine a response that needs no further previous values.
    fn apply_response(&mut self, response: Result<WatchResponse, Status>) -> Result<(), Status> {
        // etcd also sends progress periodically. Long after a request, that does not count as an answer.
        let was_asked = self
            .last_request
            .is_some_and(|at| at.elapsed() < PROGRESS_TIMEOUT);
        self.unanswered_since = None;
        let response = match response {
            Err(status) if is_too_large(&status) => {
                // Even a fragment exceeds `message_bytes`, so the machine looks for the values to skip.
                if mem::replace(&mut self.needs_fragments, true) {
                    self.machine.message_too_large();
                    return Ok(());
                }
                // This is the first oversized response. The source reconnects, and asks for fragments.
                return Err(status);
            }
            response => response?,
        };
        self.proofs.note_response(&response, was_asked);
        for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            self.received.0 += 1;
            self.received.1 += (kv.key.len() + kv.value.len()) as u64;
        }
        self.bulk
            .note_events(&response.events, self.machine.cursor());
        let received = self.machine.received(response);
        let distance = self.machine.distance(self.machine.cursor());
        self.backlog.note_response(distance == 0);
        self.must_reopen = self.reads_previous != self.should_read_previous();
        received.map_err(|reason| cancelled(&reason))
    }

    /// Moves the cursor of a quiet watch, with a progress request or else by writing the fence.
    async fn request_progress(&mut self) {
        let mut interval = PROGRESS_INTERVAL;
        if let (Some(watch), Some(connection)) = (&self.watch, &mut self.connection) {
            self.last_request = Some(Instant::now());
            let asked = *self.unanswered_since.get_or_insert_with(Instant::now);
            let answers = &mut connection.abilities.answers_progress;
            // `etcd grpc-proxy` reports a version that answers, but drops the requests. After the timeout, this
            // connection uses the fence. Without a fence, it can only keep asking.
            *answers &= self.options.fence.is_none() || asked.elapsed() < PROGRESS_TIMEOUT;
            match &self.options.fence {
                _ if *answers => watch.request_progress(),
                // A write fails if etcd is full or briefly has no leader. The watch may still work, so it stays.
                Some(fence) => {
                    if let Err(error) = connection.put_fence(fence).await {
                        tracing::warn!(%error, "the fence was not written");
                        interval = FENCE_RETRY;
                    }
                }
                None => {}
            }
        }
        self.next_request = tokio::time::Instant::now() + interval;
    }

    /// Tells the sink how fresh it is. Everything up to the cursor must be published.
    pub(super) fn report(&mut self, sink: &mut Sink) {
        // The new watch may be stuck too, so the source stays stale until it gets further.
        if self.stall_backoff.has_stalled_at(self.machine.cursor()) {
            return;
        }
        let abilities = self.connection.as_ref().map(|member| member.abilities);
        let answers_progress = abilities.unwrap_or_default().answers_progress;
        self.proofs.reach(self.machine.cursor());
        self.proofs
            .report(sink, &self.options, answers_progress, &self.backlog);
    }

    /// Records a failure, and moves on to the next member. Returns etcd's reason if a retry cannot succeed.
    pub(super) fn failed(&mut self, status: &Status) -> Option<String> {
        let endpoint = self.members.name();
        tracing::warn!(endpoint, code = ?status.code(), error = status.message(), "etcd is away");
        let was_healthy = self
            .live_since
            .take()
            .is_some_and(|since| since.elapsed() > HEALTHY_AFTER);
        // A member that fails soon after each connection must not reset the backoff.
        self.failures = if was_healthy { 1 } else { self.failures + 1 };
        self.target = None;
        self.withhold_connection();
        self.members.advance();
        self.machine.broke();
        is_final(status).then(|| status.message().to_owned())
    }
}

/// The status for a watch that etcd has cancelled.
fn cancelled(reason: &str) -> Status {
    Status::unavailable(format!("etcd has cancelled the watch: {reason}"))
}
