//! One waiting task per key, and events with random keys.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tokio::runtime;

use super::receivers::{WatchKind, publish_all};
use crate::events::{self, WARM_UP};
use crate::peer::{Hub, Output, Peer, Setup};
use crate::progress::{Progress, Window};

/// Readings: events per second, from the first publish after a warm-up to the last receipt. A thread publishes, and the
/// tasks share one worker.
#[derive(Clone, Debug)]
pub(crate) struct WaitingTasks {
    pub(crate) tasks: usize,
    pub(crate) events: usize,
}

impl WaitingTasks {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().expect("a thread starts");
        let (mut input, hub) = peer.start(&Setup {
            runtime: runtime.handle().clone(),
            capacity: setup.capacity,
        });
        let last = WARM_UP + self.events;
        let progress = Arc::new(Progress::new(1, last as u64));
        let received = Arc::new(AtomicU64::new(0));
        for number in 0..self.tasks {
            let output = hub.watch(WatchKind::Exact.watch(number));
            runtime.spawn(receive(
                output,
                Arc::clone(&received),
                Arc::clone(&progress),
            ));
        }
        let keys = events::random(self.tasks).take(last).map(events::key);
        let mut events = events::from_keys(1, keys).into_iter();
        // Spawned tasks start in order, so all others wait once this one has run.
        let started = runtime.block_on(runtime.spawn(async {}));
        started.expect("it does not panic");

        let mut window = Window::new(&progress);
        publish_all(&mut input, &mut window, events.by_ref().take(WARM_UP));
        progress.wait_for(WARM_UP as u64);
        let start = Instant::now();
        publish_all(&mut input, &mut window, events.by_ref());
        progress.wait_for(last as u64);
        let elapsed = start.elapsed();
        // The tasks would panic if the peer ended first.
        drop(runtime);
        vec![self.events as f64 / elapsed.as_secs_f64()]
    }
}

/// The tasks get their events in no common order, so they report the number of all received events.
async fn receive(mut output: impl Output, received: Arc<AtomicU64>, progress: Arc<Progress>) {
    let mut previous = 0;
    loop {
        let seq = output.recv_async().await;
        assert!(seq > previous, "event {seq} came after {previous}");
        previous = seq;
        progress.got(0, received.fetch_add(1, Relaxed) + 1);
    }
}
