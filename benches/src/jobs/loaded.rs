//! A Raft node under load: clients await their writes, one loop commits and applies those that have gathered, and watchers receive.
//!
//! Nothing limits the events in flight, so a slow publish lowers the rate of writes, and a slow peer loses events.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::future::{Either, FutureExt};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};

use super::receivers::WatchKind;
use super::sweep::micros;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::statistics::{geometric_mean, median, percentile};

/// The time of a commit. A task keeps its worker busy meanwhile, and a thread sleeps.
const COMMIT: Duration = Duration::from_micros(50);
/// The time for the watchers to start waiting.
const SETTLE: Duration = Duration::from_millis(20);
/// The most writes in one commit.
const CHUNK: usize = 256;
/// A peer's bounded queues hold as many events as kvwatch's default history.
const CAPACITY: usize = 65_536;
/// One delivery in this many is timed, because reading the clock costs as much as a delivery.
const SAMPLE: usize = 61;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Node {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) watchers_per_key: usize,
}

/// Where the apply loop and the watchers run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Host {
    /// They are tasks, like the clients.
    Tasks(Executor),
    /// Each has a thread. The clients have none: each commit contains one write per client.
    Threads,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Executor {
    Tokio,
    AsyncStd,
}

/// Readings: deliveries per second, the p50 and the p99 in µs from a commit to a watcher, the percentage of lost
/// deliveries, and writes per second. Their means come first, and then all five for each node. A node without watchers
/// has NaN for the delays and the loss.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) host: Host,
    pub(crate) nodes: Vec<Node>,
    /// How long the clients of each node write.
    pub(crate) duration: Duration,
}

type Readings = [f64; Loaded::READINGS];

/// A write of the key with this index, and the way to acknowledge it.
type Proposal = (usize, oneshot::Sender<()>);

impl Loaded {
    pub(crate) const READINGS: usize = 5;
    const LOST: usize = 3;
    pub(crate) const WRITES: usize = 4;

    pub(super) fn run<P: Peer>(&self, peer: &P) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build();
        let runtime = runtime.expect("threads can be started");
        let setup = Setup {
            runtime: runtime.handle().clone(),
            capacity: CAPACITY,
        };
        let measure = |&node: &Node| {
            let (input, hub) = peer.start(&setup);
            let watchers = 0..node.keys * node.watchers_per_key;
            let outputs = watchers.map(|nth| hub.watch(WatchKind::Exact.watch(nth % node.keys)));
            let outputs = Vec::from_iter(outputs);
            // Some peers end their watches only after the hub is gone.
            drop(hub);
            let Host::Tasks(executor) = self.host else {
                return node.on_threads(self.duration, input, outputs);
            };
            let measuring = node.on_tasks(executor, self.duration, input, outputs);
            runtime.block_on(async { executor.spawn(measuring).await })
        };
        let readings = Vec::from_iter(self.nodes.iter().map(measure));
        let mean = |nth| {
            let column = Vec::from_iter(readings.iter().map(|node: &Readings| node[nth]));
            if nth == Self::LOST {
                column.iter().sum::<f64>() / column.len() as f64
            } else {
                geometric_mean(&column)
            }
        };
        let means = (0..Self::READINGS).map(mean);
        means.chain(readings.concat()).collect()
    }
}

impl Executor {
    /// Starts a task. It keeps running if the returned future is dropped.
    fn spawn<F>(self, task: F) -> impl Future<Output = F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        match self {
            Self::Tokio => {
                Either::Left(tokio::spawn(task).map(|ended| ended.expect("no task panics")))
            }
            Self::AsyncStd => Either::Right(async_std::task::spawn(task)),
        }
    }
}

impl Node {
    async fn on_tasks(
        self,
        executor: Executor,
        duration: Duration,
        mut input: impl Input,
        outputs: Vec<impl Output>,
    ) -> Readings {
        let watch = |(nth, output)| executor.spawn(receive_async(output, nth));
        let watchers = Vec::from_iter(outputs.into_iter().enumerate().map(watch));
        let mut store = Store::new(self.keys);
        match executor {
            Executor::Tokio => tokio::time::sleep(SETTLE).await,
            Executor::AsyncStd => async_std::task::sleep(SETTLE).await,
        }

        let start = Instant::now();
        let (proposer, mut proposals) = mpsc::unbounded_channel();
        for client in 0..self.clients {
            drop(executor.spawn(write(proposer.clone(), client, self.keys, start + duration)));
        }
        drop(proposer);
        let mut chunk = Vec::new();
        while proposals.recv_many(&mut chunk, CHUNK).await > 0 {
            let committed = Instant::now() + COMMIT;
            while Instant::now() < committed {}
            store.note_commit(chunk.len());
            let entries = chunk.iter().map(|(key, _)| store.apply(*key));
            input.apply(entries).await;
            for (_, done) in chunk.drain(..) {
                done.send(()).expect("the client waits");
            }
            // Unlike tokio, async-std has no budget that would make this task yield to the watchers.
            if executor == Executor::AsyncStd {
                async_std::task::yield_now().await;
            }
        }
        let end = Instant::now();
        input.finish();
        let mut finished = Vec::with_capacity(watchers.len());
        for watcher in watchers {
            finished.push(watcher.await);
        }
        self.readings(start, end, &store.commits, &finished)
    }

    fn on_threads(
        self,
        duration: Duration,
        mut input: impl Input,
        outputs: Vec<impl Output>,
    ) -> Readings {
        let watch = |(nth, output)| thread::spawn(move || receive(output, nth));
        let watchers = Vec::from_iter(outputs.into_iter().enumerate().map(watch));
        let mut store = Store::new(self.keys);
        let mut keys = events::random(self.keys);
        thread::sleep(SETTLE);

        let start = Instant::now();
        let mut chunk = Vec::new();
        while store.seq == 0 || start.elapsed() < duration {
            thread::sleep(COMMIT);
            store.note_commit(self.clients);
            chunk.extend(keys.by_ref().take(self.clients).map(|key| store.apply(key)));
            input.publish_chunk(&mut chunk);
        }
        let end = Instant::now();
        input.finish();
        let finished = watchers.into_iter().map(thread::JoinHandle::join);
        let finished = Vec::from_iter(finished.map(|ended| ended.expect("events are in order")));
        self.readings(start, end, &store.commits, &finished)
    }

    /// The clock runs until `end`, the end of the last write, or until the last sampled arrival if that is later.
    fn readings<O>(
        self,
        start: Instant,
        mut end: Instant,
        commits: &Commits,
        finished: &[(Received, O)],
    ) -> Readings {
        let mut delivered = 0;
        let mut delays = Vec::new();
        for (received, _output) in finished {
            delivered += received.count;
            for &(seq, arrival) in &received.arrivals {
                let (_, committed) = commits[commits.partition_point(|(last, _)| *last < seq)];
                delays.push(micros(arrival - committed));
                end = end.max(arrival);
            }
        }
        if finished.is_empty() {
            delays.push(f64::NAN);
        }
        let seconds = (end - start).as_secs_f64();
        let writes = commits.last().map_or(0, |(last, _)| *last as usize);
        let due = writes * self.watchers_per_key;
        [
            delivered as f64 / seconds,
            median(&delays),
            percentile(&delays, 0.99),
            100.0 * (due - delivered) as f64 / due as f64,
            writes as f64 / seconds,
        ]
    }
}

/// The last `seq` of each commit, and when that commit ended.
type Commits = Vec<(u64, Instant)>;

/// The node's state machine.
struct Store {
    keys: Vec<Bytes>,
    state: HashMap<Bytes, Bytes>,
    seq: u64,
    commits: Commits,
}

impl Store {
    fn new(keys: usize) -> Self {
        Self {
            keys: (0..keys).map(events::key).collect(),
            state: HashMap::default(),
            seq: 0,
            commits: Vec::new(),
        }
    }

    fn note_commit(&mut self, writes: usize) {
        self.commits
            .push((self.seq + writes as u64, Instant::now()));
    }

    /// Writes the key with this index, and returns the event to publish.
    fn apply(&mut self, key: usize) -> Event {
        self.seq += 1;
        let event = Event::new(self.seq, self.keys[key].clone());
        self.state.insert(event.key.clone(), event.value.clone());
        event
    }
}

/// Writes random keys, one after the other. Even a client that starts after `end` writes once.
async fn write(node: mpsc::UnboundedSender<Proposal>, client: usize, keys: usize, end: Instant) {
    for key in events::random_sequence(client, keys) {
        let (done, applied) = oneshot::channel();
        node.send((key, done)).expect("the node runs");
        applied.await.expect("the node applies every write");
        if Instant::now() >= end {
            return;
        }
    }
}

/// The events that one watcher has received.
#[derive(Default)]
struct Received {
    count: usize,
    last: u64,
    /// When the sampled events arrived, each with its `seq`.
    arrivals: Vec<(u64, Instant)>,
}

impl Received {
    /// `watcher` is the watcher's number, so that the watchers of one key sample different events.
    fn note(&mut self, seq: u64, watcher: usize) {
        assert!(seq > self.last, "event {seq} follows {}", self.last);
        self.last = seq;
        // The first event ensures that even a short run has a sample.
        if self.count % SAMPLE == watcher % SAMPLE || seq == 1 {
            self.arrivals.push((seq, Instant::now()));
        }
        self.count += 1;
    }
}

/// Receives until the watch ends. The watcher is returned, so that its drop is not measured.
fn receive<O: Output>(mut output: O, watcher: usize) -> (Received, O) {
    let mut received = Received::default();
    while let Some(seq) = output.recv_lossy_blocking() {
        received.note(seq, watcher);
    }
    (received, output)
}

/// Like [`receive`], as a task.
async fn receive_async<O: Output>(mut output: O, watcher: usize) -> (Received, O) {
    let mut received = Received::default();
    while let Some(seq) = output.recv_lossy().await {
        received.note(seq, watcher);
    }
    (received, output)
}
