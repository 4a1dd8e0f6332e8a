//! One cell of the sweep: a store that allocates and publishes events for a fixed time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{hint, thread};

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{self, Runtime};
use tokio::{task, time};

use crate::cell::{Cell, Load, Publisher, Watchers};
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup, Watch};
use crate::progress::{HANG, OUTSTANDING, Progress};
use crate::{statistics, work};

/// The time for the watchers to start and fall asleep.
const SETTLE: Duration = Duration::from_millis(5);
/// The sleep before each burst.
const PAUSE: Duration = Duration::from_millis(2);
/// The store checks its deadline once in this many events.
const DEADLINE_STRIDE: u64 = 64;
/// The store checks the watchers' progress once in this many events.
const WINDOW_STRIDE: u64 = 256;
/// At a fixed rate, one in this many events is timed. A prime reaches every key and every position in a batch.
const SAMPLE_STRIDE: u64 = 7;

/// Readings, all in µs: the time per write; the process's CPU time per event; and, unless the store is
/// saturated, the median and 99th percentile of the latency.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    pub(crate) cell: Cell,
    pub(crate) duration: Duration,
    /// The result of [`work::calibrate`].
    pub(crate) steps_per_ms: u64,
    /// Whether one more task watches a key that never changes.
    pub(crate) has_idle_watcher: bool,
}

impl Sweep {
    pub(crate) const TIME_PER_WRITE: usize = 0;
    pub(crate) const CPU_TIME: usize = 1;
    pub(crate) const P50: usize = 2;
    pub(crate) const P99: usize = 3;

    pub(super) fn run<P: Peer>(&self, peer: &P) -> Vec<f64> {
        let runtime = self.runtime();
        let (mut input, hub) = peer.start(&Setup {
            runtime: runtime.handle().clone(),
            capacity: 4 * OUTSTANDING,
        });
        if self.has_idle_watcher {
            let mut idle = hub.watch(Watch::Exact(events::unwatched_key(0)));
            runtime.spawn(async move { idle.recv_async().await });
        }
        let shared = Arc::new(Shared::new(self));
        let finished = self.start_watchers(&runtime, &hub, &shared);
        thread::sleep(SETTLE);

        let mut store = Store::new(self, shared);
        let cpu_before = process_cpu_time();
        match self.cell.publisher {
            Publisher::Thread => store.run(&mut input),
            Publisher::Task => {
                let publishing = runtime.spawn(async move {
                    store.run_async(&mut input).await;
                    (store, input)
                });
                (store, input) = runtime.block_on(publishing).expect("nothing is lost");
            }
        }
        let count = self.cell.watchers.keys() * self.cell.watchers.per_key();
        let watchers: Vec<_> = (0..count)
            .map(|_| finished.recv_timeout(HANG).expect("nothing is lost"))
            .collect();
        let totals = [store.start.elapsed(), process_cpu_time() - cpu_before];
        // The idle watcher would report a closed input as a loss.
        drop(runtime);
        drop(input);

        let mut readings = Vec::from(totals.map(|total| micros(total) / store.published as f64));
        let arrivals = watchers.iter().flat_map(|watcher| &watcher.arrivals);
        let latencies: Vec<f64> = arrivals
            .map(|arrival| micros(arrival.time - store.departures[arrival.sample]))
            .collect();
        if !latencies.is_empty() {
            readings.push(statistics::median(&latencies));
            readings.push(statistics::percentile(&latencies, 0.99));
        }
        readings
    }

    fn runtime(&self) -> Runtime {
        let mut builder = runtime::Builder::new_multi_thread();
        match self.cell.publisher {
            Publisher::Thread => builder.worker_threads(1),
            Publisher::Task => builder.worker_threads(2).enable_time(),
        };
        builder.build().expect("threads can be started")
    }

    /// The channel returns each watcher after its last event, so that none unregisters while the clock runs.
    fn start_watchers<H: Hub>(
        &self,
        runtime: &Runtime,
        hub: &H,
        shared: &Arc<Shared>,
    ) -> mpsc::Receiver<Watcher<H::Output>> {
        let (finish, finished) = mpsc::channel();
        for key in 0..self.cell.watchers.keys() {
            for index in 0..self.cell.watchers.per_key() {
                let watcher = Watcher {
                    output: hub.watch(Watch::Exact(events::key(key))),
                    shared: Arc::clone(shared),
                    progress_index: (key == 0).then_some(index),
                    expected: key as u64 + 1,
                    arrivals: Vec::new(),
                };
                let finish = finish.clone();
                if self.cell.watchers == Watchers::Thread {
                    thread::spawn(move || _ = finish.send(watcher.run()));
                } else {
                    runtime.spawn(async move { _ = finish.send(watcher.run_async().await) });
                }
            }
        }
        finished
    }
}

/// The state that the store and the watchers share. Both read it for each event, so it has its own cache lines.
#[repr(align(128))]
struct Shared {
    load: Load,
    /// The number of keys, which the store writes in turns.
    keys: u64,
    /// The last event. The store lowers it at the deadline, and then publishes to every key again. The
    /// delivery of those events makes the new value visible to the watchers.
    last: AtomicU64,
    /// The positions of the first key's watchers.
    progress: Progress,
}

impl Shared {
    fn new(job: &Sweep) -> Self {
        let Cell { watchers, load, .. } = job.cell;
        let last = match load {
            Load::Rate(rate) => (rate as f64 * job.duration.as_secs_f64()) as u64,
            Load::Work(_) | Load::Burst(_) => u64::MAX,
        };
        Self {
            load,
            keys: watchers.keys() as u64,
            last: AtomicU64::new(last),
            progress: Progress::new(watchers.per_key(), last),
        }
    }

    /// The event's index among the timed events, if it is timed.
    fn sample(&self, seq: u64) -> Option<usize> {
        let stride = match self.load {
            Load::Work(_) => return None,
            Load::Rate(_) => SAMPLE_STRIDE,
            Load::Burst(size) => size,
        };
        seq.is_multiple_of(stride)
            .then(|| (seq / stride - 1) as usize)
    }
}

/// The publishing side.
struct Store {
    shared: Arc<Shared>,
    keys: Vec<Bytes>,
    steps_per_ms: u64,
    duration: Duration,
    start: Instant,
    published: u64,
    /// For each timed event, the time from which its latency counts.
    departures: Vec<Instant>,
}

impl Store {
    fn new(job: &Sweep, shared: Arc<Shared>) -> Self {
        Self {
            shared,
            keys: (0..job.cell.watchers.keys()).map(events::key).collect(),
            steps_per_ms: job.steps_per_ms,
            duration: job.duration,
            start: Instant::now(),
            published: 0,
            departures: Vec::new(),
        }
    }

    fn run(&mut self, input: &mut impl Input) {
        while !self.is_done() {
            if self.starts_burst() {
                thread::sleep(PAUSE);
            }
            while self.is_window_full() {
                thread::yield_now();
            }
            let due = self.due();
            let event = self.write();
            while due.is_some_and(|due| Instant::now() < due) {
                hint::spin_loop();
            }
            self.record(due);
            input.publish(event);
        }
    }

    async fn run_async(&mut self, input: &mut impl Input) {
        // The wait for a worker must not make the first events late.
        self.start = Instant::now();
        while !self.is_done() {
            if self.starts_burst() {
                time::sleep(PAUSE).await;
            }
            while self.is_window_full() {
                task::yield_now().await;
            }
            // Yields as often as a store that takes its writes from a channel. A task that never yields
            // would starve the watcher in its worker's LIFO slot.
            task::coop::consume_budget().await;
            let due = self.due();
            let event = self.write();
            // tokio's timer is too coarse for these rates.
            while due.is_some_and(|due| Instant::now() < due) {
                task::yield_now().await;
            }
            self.record(due);
            input.publish_async(event).await;
        }
    }

    fn is_done(&self) -> bool {
        self.published == self.shared.last.load(Relaxed)
    }

    fn starts_burst(&self) -> bool {
        matches!(self.shared.load, Load::Burst(size) if self.published.is_multiple_of(size))
    }

    fn is_window_full(&self) -> bool {
        if !self.published.is_multiple_of(WINDOW_STRIDE) {
            return false;
        }
        assert!(self.start.elapsed() < HANG, "the watchers are stuck");
        self.published + WINDOW_STRIDE > self.shared.progress.slowest() + OUTSTANDING as u64
    }

    /// When the next event is due, if the rate is fixed.
    fn due(&self) -> Option<Instant> {
        let Load::Rate(rate) = self.shared.load else {
            return None;
        };
        Some(self.start + Duration::from_nanos(self.published * 1_000_000_000 / rate))
    }

    /// Does the store's own work, and allocates the next event.
    fn write(&self) -> Event {
        if let Load::Work(nanos) = self.shared.load {
            work::run(nanos * self.steps_per_ms / 1_000_000);
        }
        let key = &self.keys[self.published as usize % self.keys.len()];
        Event::new(self.published + 1, Bytes::copy_from_slice(key))
    }

    /// Counts the event that is about to be published. After the deadline, announces the last event.
    fn record(&mut self, due: Option<Instant>) {
        self.published += 1;
        if self.published.is_multiple_of(DEADLINE_STRIDE) && self.start.elapsed() >= self.duration {
            // Every watcher needs one more event to notice the end.
            let mut last = self.published + self.shared.keys;
            if let Load::Burst(size) = self.shared.load {
                last = last.next_multiple_of(size);
            }
            self.shared.last.fetch_min(last, Relaxed);
        }
        if self.shared.sample(self.published).is_some() {
            self.departures.push(due.unwrap_or_else(Instant::now));
        }
    }
}

/// A receiver that checks the order of its events, and times the samples.
struct Watcher<O> {
    output: O,
    shared: Arc<Shared>,
    progress_index: Option<usize>,
    expected: u64,
    arrivals: Vec<Arrival>,
}

struct Arrival {
    sample: usize,
    time: Instant,
}

impl<O: Output> Watcher<O> {
    fn run(mut self) -> Self {
        while !self.is_done() {
            let seq = self.output.recv();
            self.record(seq);
        }
        self
    }

    async fn run_async(mut self) -> Self {
        while !self.is_done() {
            let seq = self.output.recv_async().await;
            self.record(seq);
        }
        self
    }

    fn is_done(&self) -> bool {
        self.expected > self.shared.last.load(Relaxed)
    }

    fn record(&mut self, seq: u64) {
        assert_eq!(seq, self.expected, "events arrive in order");
        self.expected += self.shared.keys;
        if let Some(sample) = self.shared.sample(seq) {
            let time = Instant::now();
            self.arrivals.push(Arrival { sample, time });
        }
        // With many keys, a watcher gets too few events to skip reports.
        if let Some(index) = self.progress_index
            && (self.shared.keys > 1 || seq.is_multiple_of(WINDOW_STRIDE))
        {
            self.shared.progress.report(index, seq);
        }
    }
}

pub(super) fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

pub(super) fn process_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).expect("it counts from 0")
}
