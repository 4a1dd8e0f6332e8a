//! `try_recv` on a quiet key, while a store floods another key.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use super::latency::micros;
use super::receivers::WatchKind;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup};
use crate::progress::{Progress, Window};
use crate::statistics;

const PAUSE: Duration = Duration::from_millis(1);

/// Readings: median and 99th percentile, in µs, of a `try_recv` that finds nothing.
#[derive(Clone, Debug)]
pub(crate) struct QuietKey {
    /// The watchers of the flooded key. One thread drains them all.
    pub(crate) flooded: usize,
    pub(crate) polls: usize,
}

impl QuietKey {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let (mut input, hub) = peer.start(setup);
        let watch = |number| hub.watch(WatchKind::Exact.watch(number));
        let flooded = (0..self.flooded).map(|_| watch(0)).collect();
        let quiet = watch(1);
        let last = AtomicU64::new(u64::MAX);
        let progress = Progress::new(1, u64::MAX);
        let mut window = Window::new(&progress);
        thread::scope(|scope| {
            scope.spawn(|| drain_all(flooded, &progress, &last));
            let poller = scope.spawn(|| self.poll(quiet));
            let mut event = Event::new(1, events::key(0));
            while !poller.is_finished() {
                input.publish(event.clone());
                event.seq += 1;
                window.wait_until_open(event.seq);
            }
            // Stored before the publish, so that `drain_all` waits for no further event.
            last.store(event.seq, SeqCst);
            input.publish(event);
            poller.join().expect("the quiet key has no events")
        })
    }

    fn poll(&self, mut quiet: impl Output) -> Vec<f64> {
        let mut times = Vec::with_capacity(self.polls);
        for _ in 0..self.polls {
            thread::sleep(PAUSE);
            let start = Instant::now();
            assert_eq!(quiet.try_recv(), None);
            times.push(micros(start.elapsed()));
        }
        vec![
            statistics::median(&times),
            statistics::percentile(&times, 0.99),
        ]
    }
}

fn drain_all(mut outputs: Vec<impl Output>, progress: &Progress, last: &AtomicU64) {
    let mut positions = vec![0; outputs.len()];
    let mut slowest = 0;
    while slowest < last.load(SeqCst) {
        for (output, position) in outputs.iter_mut().zip(&mut positions) {
            // A watcher that is ahead must not block: the publisher may be waiting for the next report.
            if *position == slowest {
                *position += 1;
                assert_eq!(output.recv(), *position);
            }
            output.drain(&mut |seq| {
                *position += 1;
                assert_eq!(seq, *position);
            });
        }
        slowest = *positions.iter().min().expect("there are watchers");
        progress.report(0, slowest);
    }
}
