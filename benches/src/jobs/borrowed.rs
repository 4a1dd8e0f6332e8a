//! The cost of a publish for a store that has slices, and for one that has `Bytes`.

use std::iter;
use std::sync::Arc;
use std::time::Instant;

use super::publish::BURST;
use super::receivers::{ReceiverKind, WatchKind, consume};
use crate::events::{self, Event, WARM_UP};
use crate::peer::{Hub, Input, Peer, Setup};
use crate::progress::Progress;
use crate::statistics;

/// How a store passes its keys and values.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Passing {
    /// As slices. A peer that needs `Bytes` copies them while the clock runs.
    Slices,
    /// As `Bytes`, which it copies from slices while the clock runs.
    Copies,
    /// As `Bytes` that exist before the clock starts.
    Owned,
}

/// Readings: ns per publish in a burst, which one thread receives.
#[derive(Clone, Debug)]
pub(crate) struct Borrowed {
    pub(crate) passing: Passing,
    pub(crate) bursts: usize,
}

impl Borrowed {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let (mut input, hub) = peer.start(setup);
        let output = hub.watch(WatchKind::Exact.watch(0));
        let warm_up = WARM_UP.div_ceil(BURST);
        let last = ((warm_up + self.bursts) * BURST) as u64;
        let progress = Arc::new(Progress::new(1, last));
        let consumer = consume(
            setup,
            ReceiverKind::Thread,
            output,
            0,
            &progress,
            1..=last,
            Progress::got,
        );
        let mut times = Vec::new();
        for first in (1..=last).step_by(BURST) {
            let keys = iter::repeat_with(|| events::key(0)).take(BURST);
            let stored = events::from_keys(first, keys);
            times.push(self.publish_burst(&mut input, &stored));
            progress.wait_for(first + BURST as u64 - 1);
        }
        consumer.join(setup);
        vec![statistics::median(&times[warm_up..])]
    }

    /// Returns the ns per publish.
    fn publish_burst(&self, input: &mut impl Input, stored: &[Event]) -> f64 {
        let mut owned = stored.to_vec();
        let start = Instant::now();
        match self.passing {
            Passing::Slices => {
                for event in stored {
                    input.publish_borrowed(event.seq, &event.key, &event.value);
                }
            }
            Passing::Copies => {
                for event in stored {
                    input.publish(Event::from_slices(event.seq, &event.key, &event.value));
                }
            }
            Passing::Owned => owned.drain(..).for_each(|event| input.publish(event)),
        }
        start.elapsed().as_nanos() as f64 / stored.len() as f64
    }
}
