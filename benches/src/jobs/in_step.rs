//! One watcher per key, and a publisher that is held to the pace of their one receiver.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::thread;
use std::time::Instant;

use bytes::Bytes;

use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup, Watch};
use crate::progress::OUTSTANDING;

/// The number of values, which the events share.
const VALUES: usize = 4096;

/// Readings: events per second, without a warm-up.
///
/// The receiver blocks on the watcher of the next event, and each event that it receives lets the
/// publisher send one more. Unlike in [`ManyKeys`](super::ManyKeys), events thus arrive as a steady
/// stream instead of in bursts, and an engine has to find out that they need no early dispatch.
#[derive(Clone, Debug)]
pub(crate) struct InStep {
    pub(crate) watchers: usize,
    pub(crate) events: usize,
}

impl InStep {
    pub(super) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        let keys: Vec<Bytes> = (0..self.watchers).map(events::key).collect();
        let templates = events::from_keys(1, keys.iter().cycle().take(VALUES).cloned());
        let (mut input, hub) = peer.start(setup);
        let watch = |key: &Bytes| hub.watch(Watch::Exact(key.clone()));
        let mut outputs: Vec<P::Output> = keys.iter().map(watch).collect();
        let order = || (1..).zip(events::random(self.watchers).take(self.events));
        let received = AtomicU64::new(0);
        let start = Instant::now();
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut allowed = OUTSTANDING as u64;
                for (seq, number) in order() {
                    while seq > allowed {
                        allowed = received.load(Acquire) + OUTSTANDING as u64;
                        if seq > allowed {
                            thread::yield_now();
                        }
                    }
                    let key = keys[number].clone();
                    let value = templates[seq as usize % VALUES].value.clone();
                    input.publish(Event { seq, key, value });
                }
            });
            for (seq, number) in order() {
                assert_eq!(outputs[number].recv(), seq);
                received.store(seq, Release);
            }
        });
        vec![self.events as f64 / start.elapsed().as_secs_f64()]
    }
}
