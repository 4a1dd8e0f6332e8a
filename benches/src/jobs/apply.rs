//! The apply loop of an idle Raft node: a task applies a chunk of entries on each tick, and tasks of the same runtime watch.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::{runtime, time};

use super::receivers::WatchKind;
use super::sweep::{micros, process_cpu_time};
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::statistics::{geometric_mean, median};

/// The shortest sleep, which lasts until the timer's next tick.
const TICK: Duration = Duration::from_micros(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) keys: usize,
    pub(crate) watchers_per_key: usize,
    /// The entries in a chunk.
    pub(crate) entries: usize,
}

/// Readings, in µs: the median delay from the start of a chunk to a watcher, the median time that the loop spends on a
/// chunk, and the process's CPU time per chunk. Their geometric means come first, and then all three for each shape.
#[derive(Clone, Debug)]
pub(crate) struct Apply {
    pub(crate) shapes: Vec<Shape>,
    pub(crate) chunks: usize,
}

impl Apply {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build();
        let runtime = runtime.expect("threads can be started");
        let setup = Setup {
            runtime: runtime.handle().clone(),
            capacity: setup.capacity,
        };
        let measure = |&shape: &Shape| {
            let (input, hub) = peer.start(&setup);
            let watchers = 0..shape.keys * shape.watchers_per_key;
            let outputs = watchers.map(|nth| hub.watch(WatchKind::Exact.watch(nth % shape.keys)));
            let applying = runtime.spawn(shape.measure(self.chunks, input, outputs.collect()));
            runtime.block_on(applying).expect("nothing is lost")
        };
        // The first pass maps the memory that a running node has long had.
        self.shapes.iter().for_each(|shape| _ = measure(shape));
        let readings = Vec::from_iter(self.shapes.iter().map(measure));
        let column = |nth: usize| Vec::from_iter(readings.iter().map(|shape| shape[nth]));
        let means = (0..3).map(|nth| geometric_mean(&column(nth)));
        means.chain(readings.concat()).collect()
    }
}

impl Shape {
    async fn measure(
        self,
        chunks: usize,
        mut input: impl Input,
        outputs: Vec<impl Output>,
    ) -> [f64; 3] {
        let total = chunks * self.entries;
        let receive = |(nth, output)| {
            let due = (nth % self.keys..total).step_by(self.keys);
            tokio::spawn(receive(output, due))
        };
        let watchers = Vec::from_iter(outputs.into_iter().enumerate().map(receive));
        let keys = Vec::from_iter((0..self.keys).map(events::key));
        time::sleep(Duration::from_millis(10)).await;

        let mut starts = Vec::with_capacity(chunks);
        let mut applying = Vec::with_capacity(chunks);
        let cpu_before = process_cpu_time();
        for first in (0..total).step_by(self.entries) {
            let start = Instant::now();
            let entry = |index: usize| {
                let key = Bytes::copy_from_slice(&keys[index % self.keys]);
                Event::new(index as u64 + 1, key)
            };
            input.apply((first..first + self.entries).map(entry)).await;
            applying.push(micros(start.elapsed()));
            starts.push(start);
            time::sleep(TICK).await;
        }
        let cpu = micros(process_cpu_time() - cpu_before) / chunks as f64;

        let mut delays = Vec::new();
        for watcher in watchers {
            let (arrivals, _output) = watcher.await.expect("nothing is lost");
            let delay =
                |(index, time): (usize, Instant)| micros(time - starts[index / self.entries]);
            delays.extend(arrivals.into_iter().map(delay));
        }
        [median(&delays), median(&applying), cpu]
    }
}

/// Returns when each entry has arrived. The watcher stays registered, so that its drop is not measured.
async fn receive<O: Output>(
    mut output: O,
    due: impl ExactSizeIterator<Item = usize>,
) -> (Vec<(usize, Instant)>, O) {
    let mut arrivals = Vec::with_capacity(due.len());
    for index in due {
        assert_eq!(output.recv_async().await, index as u64 + 1);
        arrivals.push((index, Instant::now()));
    }
    (arrivals, output)
}
