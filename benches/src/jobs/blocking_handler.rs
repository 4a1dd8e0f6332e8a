//! A handler that blocks one of two workers, and the delay that it causes to other tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::{runtime, time};

use super::latency::micros;
use super::receivers::WatchKind;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::statistics;

const BLOCK: Duration = Duration::from_millis(30);
const TIMER: Duration = Duration::from_millis(1);

/// A task publishes, and then sleeps for 1 ms. The first watcher that receives the event blocks.
///
/// Readings: the median time from the publish until that sleep ends, and until the last watcher has the event, in µs.
#[derive(Clone, Debug)]
pub(crate) struct BlockingHandler {
    pub(crate) watchers: usize,
    pub(crate) events: usize,
}

impl BlockingHandler {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_time().build();
        let runtime = runtime.expect("threads can be started");
        let (input, hub) = peer.start(&Setup {
            runtime: runtime.handle().clone(),
            capacity: setup.capacity,
        });
        let newest = Arc::<AtomicU64>::default();
        let spawn = |_| {
            let mut output = hub.watch(WatchKind::Exact.watch(0));
            let (arrived, arrivals) = mpsc::unbounded_channel();
            let newest = Arc::clone(&newest);
            let last = self.events as u64;
            runtime.spawn(async move {
                for seq in 1..=last {
                    assert_eq!(output.recv_async().await, seq);
                    let arrival = Instant::now();
                    // The first to receive blocks, so that no peer gains from the order of its wakes.
                    if newest.fetch_max(seq, SeqCst) < seq {
                        thread::sleep(BLOCK);
                    }
                    arrived.send(arrival).expect("the publisher waits");
                }
            });
            arrivals
        };
        let arrivals = (0..self.watchers).map(spawn).collect();
        let measuring = runtime.spawn(self.clone().measure(input, arrivals));
        runtime.block_on(measuring).expect("nothing is lost")
    }

    async fn measure(
        self,
        mut input: impl Input,
        mut arrivals: Vec<mpsc::UnboundedReceiver<Instant>>,
    ) -> Vec<f64> {
        let mut timers = Vec::new();
        let mut delays = Vec::new();
        for seq in 1..=self.events as u64 {
            let event = Event::new(seq, events::key(0));
            // Lets both workers park.
            time::sleep(3 * TIMER).await;
            let start = Instant::now();
            input.publish_async(event).await;
            time::sleep(TIMER).await;
            timers.push(micros(start.elapsed()));
            let mut latest = start;
            for watcher in &mut arrivals {
                latest = latest.max(watcher.recv().await.expect("nothing is lost"));
            }
            delays.push(micros(latest - start));
        }
        vec![statistics::median(&timers), statistics::median(&delays)]
    }
}
