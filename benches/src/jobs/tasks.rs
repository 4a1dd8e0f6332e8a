//! A task publishes and other tasks receive, on a runtime that is idle or busy.

use std::hint;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::{runtime, time};

use super::receivers::WatchKind;
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::{events, statistics};

/// The pairs of tasks that keep a runtime busy.
const PAIRS: usize = 8;
/// The work that each of their messages takes.
const WORK: Duration = Duration::from_micros(5);
const TICK: Duration = Duration::from_millis(1);

/// Readings: the median delay from a publish until the last watcher has the event. On an idle runtime, it is in µs.
///
/// On a busy one, delays are counted in the messages of other tasks. A second reading is the median duration of a
/// publish to another key, 2 ms later.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    pub(crate) workers: usize,
    pub(crate) is_busy: bool,
    pub(crate) watchers: usize,
    pub(crate) events: usize,
}

#[derive(Clone)]
enum Clock {
    Micros(Instant),
    Messages(Arc<AtomicU64>),
}

/// Starts tasks that pass messages until the current runtime stops. Returns the counter of their messages.
pub(super) fn keep_busy() -> Arc<AtomicU64> {
    let messages = Arc::<AtomicU64>::default();
    for _ in 0..PAIRS {
        let (ping, pinged) = mpsc::unbounded_channel();
        let (pong, ponged) = mpsc::unbounded_channel();
        ping.send(()).expect("its receiver exists");
        for (mut input, output) in [(pinged, pong), (ponged, ping)] {
            let messages = Arc::clone(&messages);
            tokio::spawn(async move {
                while input.recv().await.is_some() {
                    let start = Instant::now();
                    while start.elapsed() < WORK {
                        hint::spin_loop();
                    }
                    messages.fetch_add(1, SeqCst);
                    _ = output.send(());
                }
            });
        }
    }
    messages
}

impl Clock {
    fn now(&self) -> f64 {
        match self {
            Self::Micros(start) => start.elapsed().as_secs_f64() * 1e6,
            Self::Messages(count) => count.load(SeqCst) as f64,
        }
    }
}

impl Tasks {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(self.workers).enable_time().build();
        let runtime = runtime.expect("threads can be started");
        let (input, hub) = peer.start(setup);
        let watch = || hub.watch(WatchKind::Exact.watch(0));
        let outputs = iter::repeat_with(watch).take(self.watchers).collect();
        let measuring = runtime.spawn(self.clone().measure(input, outputs));
        runtime.block_on(measuring).expect("nothing is lost")
    }

    async fn measure(self, mut input: impl Input, outputs: Vec<impl Output>) -> Vec<f64> {
        let clock = if self.is_busy {
            Clock::Messages(keep_busy())
        } else {
            Clock::Micros(Instant::now())
        };
        let mut arrivals = self.receive(outputs, &clock);
        let keys_per_round = if self.is_busy { 2 } else { 1 };
        let keys = (0..self.events).flat_map(|_| (0..keys_per_round).map(events::key));
        let mut events = events::from_keys(1, keys).into_iter();
        let mut delays = Vec::new();
        let mut publishes = Vec::new();
        while let Some(event) = events.next() {
            // The receivers of a broadcast also wake up for the other key.
            time::sleep(if self.is_busy { 5 * TICK } else { TICK }).await;
            let published = clock.now();
            input.publish_async(event).await;
            if self.is_busy {
                let other = events.next().expect("a round has two");
                time::sleep(2 * TICK).await;
                let start = clock.now();
                input.publish_async(other).await;
                publishes.push(clock.now() - start);
            }
            delays.push(arrivals.recv().await.expect("nothing is lost") - published);
        }
        let readings = [delays, publishes].into_iter().take(keys_per_round);
        readings.map(|all| statistics::median(&all)).collect()
    }

    /// Starts the watchers. The channel gets the time at which the last of them receives each event.
    fn receive(&self, outputs: Vec<impl Output>, clock: &Clock) -> mpsc::UnboundedReceiver<f64> {
        let Self {
            watchers, events, ..
        } = *self;
        let (arrived, arrivals) = mpsc::unbounded_channel();
        let received = Arc::<AtomicUsize>::default();
        for mut output in outputs {
            let arrived = arrived.clone();
            let received = Arc::clone(&received);
            let clock = clock.clone();
            tokio::spawn(async move {
                for round in 1..=events {
                    output.recv_async().await;
                    if received.fetch_add(1, SeqCst) + 1 == round * watchers {
                        arrived.send(clock.now()).expect("the publisher waits");
                    }
                }
            });
        }
        arrivals
    }
}
