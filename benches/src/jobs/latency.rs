//! Publishes at a fixed rate, and the time until the events are received.

use std::hint;
use std::mem;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::receivers::{Consumer, ReceiverKind, WatchKind, consume};
use crate::events;
use crate::peer::{Hub, Input, Peer, Setup};
use crate::progress::{Progress, Window};
use crate::statistics;

/// Readings: median and 99th percentile, in µs, of the time from the publish until an event is
/// received; the median duration of the publish, in µs; and the processor time of an event, in ns:
/// of the publishes, and of all other threads.
#[derive(Clone, Debug)]
pub(crate) struct Latency {
    pub(crate) receiver: ReceiverKind,
    /// Each of them selects every event.
    pub(crate) watchers: usize,
    pub(crate) events: usize,
    pub(crate) pace: Pace,
}

/// What the publisher does between two events.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pace {
    /// It sleeps for a millisecond, as everything else does.
    Sleep,
    /// It is busy, as a store is, until the next event is due: this many come in a second. A publish
    /// that is late, because the one before took too long, counts from when it was due.
    Rate(u32),
}

const PAUSE: Duration = Duration::from_millis(1);

impl Pace {
    /// Waits until the next event is to be published. Returns the time from which its latency counts.
    fn wait(self, base: Instant, due: &mut Duration) -> Duration {
        match self {
            Self::Sleep => {
                thread::sleep(PAUSE);
                base.elapsed()
            }
            Self::Rate(rate) => {
                *due += Duration::from_secs(1) / rate;
                while base.elapsed() < *due {
                    hint::spin_loop();
                }
                *due
            }
        }
    }
}

pub(super) fn micros(duration: Duration) -> f64 {
    duration.as_nanos() as f64 / 1e3
}

/// The processor time that every thread but this one has used.
fn others_processor_time() -> Duration {
    let used = |clock| Duration::try_from(clock_gettime(clock)).expect("it counts from 0");
    let this_thread = used(ClockId::ThreadCPUTime);
    used(ClockId::ProcessCPUTime).saturating_sub(this_thread)
}

impl Latency {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let (mut input, hub) = peer.start(setup);
        let last = self.events as u64;
        let progress = Arc::new(Progress::new(self.watchers, last));
        let base = Instant::now();
        let received: Vec<Arc<Mutex<Vec<Duration>>>> =
            (0..self.watchers).map(|_| Arc::default()).collect();
        let consumers: Vec<Consumer<()>> = received
            .iter()
            .enumerate()
            .map(|(index, received)| {
                let received = Arc::clone(received);
                let mut times = Vec::with_capacity(self.events);
                let output = hub.watch(WatchKind::Exact.watch(0));
                let report = move |progress: &Progress, index, seq| {
                    times.push(base.elapsed());
                    if seq == last {
                        *received.lock().expect("no holder panics") = mem::take(&mut times);
                    }
                    progress.got(index, seq);
                };
                let expected = 1..=last;
                consume(
                    setup,
                    self.receiver,
                    output,
                    index,
                    &progress,
                    expected,
                    report,
                )
            })
            .collect();
        let keys = std::iter::repeat_with(|| events::key(0));
        let events = events::from_keys(1, keys.take(self.events));
        let mut window = Window::new(&progress);
        let mut published = Vec::with_capacity(self.events);
        let mut publishing = Vec::with_capacity(self.events);
        let others = others_processor_time();
        let mut due = base.elapsed();
        for event in events {
            window.wait_until_open(event.seq);
            published.push(self.pace.wait(base, &mut due));
            let before = Instant::now();
            input.publish(event);
            publishing.push(before.elapsed());
        }
        progress.wait_for(last);
        let used = others_processor_time() - others + publishing.iter().sum::<Duration>();
        for consumer in consumers {
            consumer.join(setup);
        }
        let mut latencies = Vec::new();
        for received in received {
            let received = received.lock().expect("no holder panics");
            let pairs = received.iter().zip(&published);
            latencies.extend(pairs.map(|(got, published)| micros(got.saturating_sub(*published))));
        }
        let publishing: Vec<f64> = publishing.into_iter().map(micros).collect();
        vec![
            statistics::median(&latencies),
            statistics::percentile(&latencies, 0.99),
            statistics::median(&publishing),
            used.as_nanos() as f64 / self.events as f64,
        ]
    }
}
