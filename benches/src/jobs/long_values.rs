//! Bursts of long values to waiting tasks.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tokio::runtime;

use super::publish::BURST;
use super::receivers::WatchKind;
use super::waiting_tasks::receive;
use crate::events::{self, Event, WARM_UP};
use crate::peer::{Hub, Input, Peer, Setup};
use crate::progress::Progress;
use crate::statistics;

const KEYS: usize = 100;
/// kvwatch shares a value of this length with the publisher, instead of copying it.
const VALUE_BYTES: usize = 1024;

/// Readings: ns per event in the median burst, from its first publish to its last receipt. A thread publishes to random
/// keys, and the tasks share one worker.
#[derive(Clone, Debug)]
pub(crate) struct LongValues {
    pub(crate) tasks_per_key: usize,
    pub(crate) bursts: usize,
}

impl LongValues {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().expect("a thread starts");
        let (mut input, hub) = peer.start(&Setup {
            runtime: runtime.handle().clone(),
            capacity: setup.capacity,
        });
        let warm_up = WARM_UP / BURST;
        let bursts = (warm_up + self.bursts) as u64;
        let deliveries = (BURST * self.tasks_per_key) as u64;
        let progress = Arc::new(Progress::new(1, bursts * deliveries));
        let received = Arc::default();
        for number in (0..KEYS).cycle().take(KEYS * self.tasks_per_key) {
            let output = hub.watch(WatchKind::Exact.watch(number));
            runtime.spawn(receive(
                output,
                Arc::clone(&received),
                Arc::clone(&progress),
            ));
        }
        let mut events = (1..).zip(events::random(KEYS)).map(|(seq, number)| Event {
            seq,
            key: events::key(number),
            value: Bytes::from(vec![seq as u8; VALUE_BYTES]),
        });
        let mut times = Vec::new();
        for nth in 1..=bursts {
            let burst: Vec<Event> = events.by_ref().take(BURST).collect();
            let start = Instant::now();
            burst.into_iter().for_each(|event| input.publish(event));
            progress.wait_for(nth * deliveries);
            times.push(start.elapsed().as_nanos() as f64 / BURST as f64);
        }
        // The tasks would panic if the peer ended first.
        drop(runtime);
        vec![statistics::median(&times[warm_up..])]
    }
}
