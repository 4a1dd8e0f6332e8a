//! One waiting task per key, and events with random keys.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tokio::runtime;

use super::receivers::{self, WatchKind, publish_all};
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
        let warm_up = receivers::warm_up(peer, WARM_UP.max(self.tasks));
        let last = warm_up + self.events;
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
        // The warm-up reaches every task, so that each waits when the clock starts.
        let in_turn = (0..self.tasks).cycle().take(warm_up);
        let numbers = in_turn.chain(events::random(self.tasks).take(self.events));
        let mut events = events::from_keys(1, numbers.map(events::key)).into_iter();

        let mut window = Window::new(&progress);
        publish_all(&mut input, &mut window, events.by_ref().take(warm_up));
        progress.wait_for(warm_up as u64);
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
pub(super) async fn receive(
    mut output: impl Output,
    received: Arc<AtomicU64>,
    progress: Arc<Progress>,
) {
    let mut previous = 0;
    loop {
        let seq = output.recv_async().await;
        assert!(seq > previous, "event {seq} came after {previous}");
        previous = seq;
        progress.got(0, received.fetch_add(1, Relaxed) + 1);
    }
}
