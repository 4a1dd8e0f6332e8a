//! A publish that wakes many tasks, and the time until the last of them has the event.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::mpsc;

use super::latency::micros;
use super::publish::pause;
use super::receivers::WatchKind;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::statistics;

/// Readings, in µs: the median time from the start of a publish until it returns, and until the last task has the event.
/// The third is the publisher's CPU time, which leaves out the time that a woken thread takes on the publisher's core.
#[derive(Clone, Debug)]
pub(crate) struct WakeAll {
    pub(crate) tasks: u64,
    pub(crate) events: usize,
    /// Whether the publisher is a task of the watchers' runtime, instead of a thread.
    pub(crate) is_from_task: bool,
}

impl WakeAll {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let (mut input, hub) = peer.start(setup);
        let tasks = self.tasks;
        let last = self.events as u64;
        let deliveries = Arc::<AtomicU64>::default();
        let (arrived, mut arrivals) = mpsc::unbounded_channel();
        for _ in 0..tasks {
            let mut output = hub.watch(WatchKind::Exact.watch(0));
            let deliveries = Arc::clone(&deliveries);
            let arrived = arrived.clone();
            setup.runtime.spawn(async move {
                for seq in 1..=last {
                    assert_eq!(output.recv_async().await, seq);
                    if deliveries.fetch_add(1, SeqCst) + 1 == seq * tasks {
                        arrived.send(Instant::now()).expect("the publisher waits");
                    }
                }
            });
        }
        drop(arrived);
        let rounds: Vec<_> = if self.is_from_task {
            let publishing = setup.runtime.spawn(async move {
                let mut rounds = Vec::new();
                for seq in 1..=last {
                    rounds.push(Publish::time(&mut input, seq).readings(arrivals.recv().await));
                }
                rounds
            });
            setup.runtime.block_on(publishing).expect("nothing is lost")
        } else {
            let round = |seq| Publish::time(&mut input, seq).readings(arrivals.blocking_recv());
            (1..=last).map(round).collect()
        };
        let column = |nth: usize| Vec::from_iter(rounds.iter().map(|round| round[nth]));
        (0..3).map(|nth| statistics::median(&column(nth))).collect()
    }
}

/// The times of one publish.
struct Publish {
    start: Instant,
    elapsed: Duration,
    cpu_time: Duration,
}

impl Publish {
    fn time(input: &mut impl Input, seq: u64) -> Self {
        let event = Event::new(seq, events::key(0));
        pause();
        let cpu_before = thread_cpu_time();
        let start = Instant::now();
        input.publish(event);
        Self {
            start,
            elapsed: start.elapsed(),
            cpu_time: thread_cpu_time() - cpu_before,
        }
    }

    fn readings(self, last_arrival: Option<Instant>) -> [f64; 3] {
        let delay = last_arrival.expect("nothing is lost") - self.start;
        [self.elapsed, delay, self.cpu_time].map(micros)
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it counts from 0")
}
