//! Threads that receive the same queued events at the same time.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;
use std::{hint, iter, thread};

use super::receivers::WatchKind;
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::progress::HANG;
use crate::{events, statistics};

const CHUNK: usize = 256;

/// Readings: ns per `recv`, as the median over all chunks and threads.
#[derive(Clone, Debug)]
pub(crate) struct SameEvents {
    pub(crate) threads: usize,
    pub(crate) chunks: usize,
}

impl SameEvents {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let (mut input, hub) = peer.start(setup);
        let watch = || hub.watch(WatchKind::Exact.watch(0));
        let arrivals = &AtomicUsize::new(0);
        thread::scope(|scope| {
            let others: Vec<_> = iter::repeat_with(watch)
                .take(self.threads - 1)
                .map(|output| scope.spawn(move || self.receive(output, arrivals, |_| {})))
                .collect();
            // One receiver also publishes, so that two cores are enough for two receivers.
            let mut times = self.receive(watch(), arrivals, |first| {
                let keys = iter::repeat_with(|| events::key(0)).take(CHUNK);
                input.publish_chunk(&mut events::from_keys(first, keys));
            });
            for other in others {
                times.extend(other.join().expect("nothing is lost"));
            }
            vec![statistics::median(&times)]
        })
    }

    /// Returns the ns per event of each chunk. `prepare` gets the number of the chunk's first event.
    fn receive(
        &self,
        mut output: impl Output,
        arrivals: &AtomicUsize,
        mut prepare: impl FnMut(u64),
    ) -> Vec<f64> {
        let mut times = Vec::with_capacity(self.chunks);
        for first in (1..).step_by(CHUNK).take(self.chunks) {
            prepare(first);
            self.wait_for_all(arrivals);
            // The first receive may have to dispatch the chunk, so it is not timed.
            assert_eq!(output.recv(), first);
            self.wait_for_all(arrivals);
            let start = Instant::now();
            for seq in first + 1..first + CHUNK as u64 {
                assert_eq!(output.recv(), seq);
            }
            times.push(start.elapsed().as_nanos() as f64 / (CHUNK - 1) as f64);
            self.wait_for_all(arrivals);
        }
        times
    }

    /// A barrier that spins. A parked thread would wake up after the others have finished the chunk.
    fn wait_for_all(&self, arrivals: &AtomicUsize) {
        let start = Instant::now();
        let all = (arrivals.fetch_add(1, SeqCst) + 1).next_multiple_of(self.threads);
        while arrivals.load(SeqCst) < all {
            assert!(start.elapsed() < HANG, "another receiver has failed");
            hint::spin_loop();
        }
    }
}
