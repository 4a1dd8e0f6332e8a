//! A publish that wakes many tasks, and the time until the last of them has the event.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use super::latency::micros;
use super::publish::pause;
use super::receivers::WatchKind;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::progress::HANG;
use crate::statistics;

/// Readings: the median time from the start of a publish until it returns, and until the last task has the event, in µs.
#[derive(Clone, Debug)]
pub(crate) struct WakeAll {
    pub(crate) tasks: u64,
    pub(crate) events: usize,
}

impl WakeAll {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let (mut input, hub) = peer.start(setup);
        let tasks = self.tasks;
        let last = self.events as u64;
        let deliveries = Arc::<AtomicU64>::default();
        let (arrived, arrivals) = mpsc::channel();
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
        let mut costs = Vec::new();
        let mut delays = Vec::new();
        for seq in 1..=last {
            let event = Event::new(seq, events::key(0));
            pause();
            let start = Instant::now();
            input.publish(event);
            costs.push(micros(start.elapsed()));
            let arrival = arrivals.recv_timeout(HANG).expect("nothing is lost");
            delays.push(micros(arrival - start));
        }
        vec![statistics::median(&costs), statistics::median(&delays)]
    }
}
