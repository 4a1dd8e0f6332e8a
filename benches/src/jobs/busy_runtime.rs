//! A store's thread that publishes to tasks, on a runtime whose other tasks are always runnable.

use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle};

use super::latency::micros;
use super::receivers::{Consumer, WatchKind};
use super::tasks::keep_busy;
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::progress::OUTSTANDING;
use crate::{events, statistics};

/// The time for the tasks to start and wait.
const SETTLE: Duration = Duration::from_millis(20);

/// Readings: median and 99th percentile, in µs, of the time from a publish until its event is received.
#[derive(Clone, Debug)]
pub(crate) struct BusyRuntime {
    /// Each task watches its own key.
    pub(crate) tasks: usize,
    /// Events per second.
    pub(crate) rate: u32,
    pub(crate) events: usize,
    /// Whether the watchers run beside the busy runtime, on one with a single worker.
    pub(crate) has_own_runtime: bool,
}

impl BusyRuntime {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        if !self.has_own_runtime {
            return self.measure(peer, setup, &setup.runtime);
        }
        let own = Builder::new_multi_thread().worker_threads(1).build();
        let own = own.expect("threads can be started");
        let own_setup = Setup {
            runtime: own.handle().clone(),
            ..*setup
        };
        self.measure(peer, &own_setup, &setup.runtime)
    }

    fn measure<P: Peer>(&self, peer: &P, setup: &Setup, busy: &Handle) -> Vec<f64> {
        assert!(self.events <= OUTSTANDING, "this job has no flow control");
        let (mut input, hub) = peer.start(setup);
        let spawn = |number| {
            let mut output = hub.watch(WatchKind::Exact.watch(number));
            let indexes = (number..self.events).step_by(self.tasks);
            Consumer::Task(setup.runtime.spawn(async move {
                let mut arrivals = Vec::with_capacity(indexes.len());
                for index in indexes {
                    assert_eq!(output.recv_async().await, index as u64 + 1);
                    arrivals.push((index, Instant::now()));
                }
                // Dropping the watcher here would disturb the remaining tasks.
                (arrivals, output)
            }))
        };
        let consumers: Vec<_> = (0..self.tasks).map(spawn).collect();
        let keys = (0..self.tasks).cycle().take(self.events).map(events::key);
        let events = events::from_keys(1, keys);
        thread::sleep(SETTLE);
        busy.spawn(async { keep_busy() });
        thread::sleep(SETTLE);

        let mut published = Vec::with_capacity(self.events);
        let mut due = Instant::now();
        for event in events {
            due += Duration::from_secs(1) / self.rate;
            while Instant::now() < due {
                // Spinning would take a core from the workers.
                thread::sleep(Duration::from_micros(200));
            }
            published.push(Instant::now());
            input.publish(event);
        }
        let finished: Vec<_> = consumers.into_iter().map(|task| task.join(setup)).collect();
        let latencies: Vec<f64> = finished
            .iter()
            .flat_map(|(arrivals, _)| arrivals)
            .map(|&(index, arrived)| micros(arrived - published[index]))
            .collect();
        vec![
            statistics::median(&latencies),
            statistics::percentile(&latencies, 0.99),
        ]
    }
}
