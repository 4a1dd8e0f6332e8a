//! A watcher of a quiet key that resumes from an old bookmark. No peer has a history, so only kvwatch runs this job.

use std::time::Instant;

use kvwatch::{Builder, Selector, WatchOptions};

use super::latency::micros;
use crate::events;
use crate::peer::{Input, Output};
use crate::progress::HANG;
use crate::statistics;

const RESUMES: usize = 10;

/// Readings: the time from the watch until it has its only event, which was published last, in µs. First for the first
/// resume, which hashes the keys of the history. Then the median of later resumes, which reuse the hashes.
#[derive(Clone, Debug)]
pub(crate) struct Resume {
    /// The number of events since the bookmark. The history must hold them.
    pub(crate) events: usize,
    /// The number of events that are published and dispatched together.
    pub(crate) chunk: usize,
}

impl Resume {
    pub(super) fn run(&self) -> Vec<f64> {
        let (mut publisher, hub) = Builder::new().spawn().expect("the defaults are valid");
        let selector = Selector::exact(events::key(0));
        let bookmark = hub.watch(&selector).expect("the engine runs").bookmark();
        let others = (1..self.events).map(events::unwatched_key);
        let events = events::from_keys(1, others.chain([events::key(0)]));
        for mut chunk in events::chunks(events, self.chunk) {
            publisher.publish_chunk(&mut chunk);
            // Otherwise the engine would gather the chunks of so fast a publisher.
            publisher.flush(HANG).expect("the dispatcher runs");
        }
        let times = [(); RESUMES].map(|()| {
            let start = Instant::now();
            let resumed = hub.watch_with(&selector, WatchOptions::new().after(bookmark));
            let mut watcher = resumed.expect("the history reaches the bookmark");
            assert_eq!(Output::recv(&mut watcher), self.events as u64);
            micros(start.elapsed())
        });
        vec![times[0], statistics::median(&times[1..])]
    }
}
