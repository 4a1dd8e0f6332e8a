//! A Raft node under load: clients await their writes, one task commits and applies those that have gathered, and tasks watch.
//!
//! Nothing limits the events in flight, so a slow publish lowers the rate of writes, and a slow peer loses events.

use std::time::{Duration, Instant};

use bytes::Bytes;
use foldhash::HashMap;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};

use super::receivers::WatchKind;
use super::sweep::micros;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::statistics::{geometric_mean, median, percentile};

/// The time of a commit, during which the applying task keeps its worker busy.
const COMMIT: Duration = Duration::from_micros(50);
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

/// Readings: deliveries per second, the p50 and the p99 in µs from a commit to a watcher, and the percentage of lost
/// deliveries. Their means come first, and then all four for each node.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) nodes: Vec<Node>,
    /// How long the clients of each node write.
    pub(crate) duration: Duration,
}

/// A write of the key with this index, and the way to acknowledge it.
type Proposal = (usize, oneshot::Sender<()>);

/// The events that one watcher has received.
struct Received {
    count: usize,
    /// When the sampled events arrived, each with its `seq`.
    arrivals: Vec<(u64, Instant)>,
}

/// The last `seq` of each commit, and when that commit ended.
type Commits = Vec<(u64, Instant)>;

impl Loaded {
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
            let measuring = runtime.spawn(node.measure(self.duration, input, outputs));
            runtime.block_on(measuring).expect("events are in order")
        };
        let readings = Vec::from_iter(self.nodes.iter().map(measure));
        let column = |nth: usize| Vec::from_iter(readings.iter().map(|node| node[nth]));
        let means = (0..3).map(|nth| geometric_mean(&column(nth)));
        let lost = column(3).iter().sum::<f64>() / readings.len() as f64;
        means.chain([lost]).chain(readings.concat()).collect()
    }
}

impl Node {
    async fn measure(
        self,
        duration: Duration,
        mut input: impl Input,
        outputs: Vec<impl Output>,
    ) -> [f64; 4] {
        let watch = |(nth, output)| tokio::spawn(receive(output, nth % SAMPLE));
        let watchers = Vec::from_iter(outputs.into_iter().enumerate().map(watch));
        let keys = Vec::from_iter((0..self.keys).map(events::key));
        tokio::time::sleep(Duration::from_millis(20)).await;

        let start = Instant::now();
        let (proposer, proposals) = mpsc::unbounded_channel();
        for client in 0..self.clients {
            tokio::spawn(write(proposer.clone(), client, self.keys, start + duration));
        }
        drop(proposer);
        let commits = apply(proposals, &keys, &mut input).await;
        let mut end = Instant::now();
        input.finish();
        let mut finished = Vec::with_capacity(watchers.len());
        for watcher in watchers {
            finished.push(watcher.await.expect("events are in order"));
        }

        let mut delivered = 0;
        let mut delays = Vec::new();
        for (received, _output) in finished {
            delivered += received.count;
            for (seq, arrival) in received.arrivals {
                let (_, committed) = commits[commits.partition_point(|(last, _)| *last < seq)];
                delays.push(micros(arrival - committed));
                end = end.max(arrival);
            }
        }
        let writes = commits.last().map_or(0, |(last, _)| *last as usize);
        let due = writes * self.watchers_per_key;
        [
            delivered as f64 / (end - start).as_secs_f64(),
            median(&delays),
            percentile(&delays, 0.99),
            100.0 * (due - delivered) as f64 / due as f64,
        ]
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

/// Commits, applies and acknowledges writes until the clients have stopped.
async fn apply(
    mut proposals: mpsc::UnboundedReceiver<Proposal>,
    keys: &[Bytes],
    input: &mut impl Input,
) -> Commits {
    let mut state = HashMap::default();
    let mut commits = Commits::new();
    let mut chunk = Vec::new();
    let mut seq = 0;
    while proposals.recv_many(&mut chunk, CHUNK).await > 0 {
        let committed = Instant::now() + COMMIT;
        while Instant::now() < committed {}
        commits.push((seq + chunk.len() as u64, Instant::now()));
        let entries = chunk.iter().map(|(key, _)| {
            seq += 1;
            let event = Event::new(seq, keys[*key].clone());
            state.insert(event.key.clone(), event.value.clone());
            event
        });
        input.apply(entries).await;
        for (_, done) in chunk.drain(..) {
            done.send(()).expect("the client waits");
        }
    }
    commits
}

/// Receives until the watch ends. The watcher is returned, so that its drop is not measured.
async fn receive<O: Output>(mut output: O, sampled: usize) -> (Received, O) {
    let mut received = Received {
        count: 0,
        arrivals: Vec::new(),
    };
    let mut last = 0;
    while let Some(seq) = output.recv_lossy().await {
        assert!(seq > last, "event {seq} follows {last}");
        last = seq;
        // The first event ensures that even a short run has a sample.
        if received.count % SAMPLE == sampled || seq == 1 {
            received.arrivals.push((seq, Instant::now()));
        }
        received.count += 1;
    }
    (received, output)
}
