//! One read of the store's log, and what its errors mean for the watcher.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::outage::ATTEMPTS;
use super::shared::LogReads;
use super::step::{Answer, Keys, Step, Wanted};
use crate::engine::Engine;
use crate::error::ReplayError;
use crate::lagged::Lagged;
use crate::sync;
use crate::sync::trace::emit;

/// Reads the wanted step from the source, and keeps it for others.
pub(super) fn read(reads: &LogReads, engine: &Engine, wanted: &Wanted) -> Answer {
    let Lagged { first, last, .. } = wanted.missing;
    // Overlapping steps would hold a large transaction twice.
    let to = reads.recent.lock().end_of_gap(wanted);
    let own = Keys::Own(Arc::clone(&wanted.selector));
    let mut keys = match reads.crowd.lock().shares(sync::now()) {
        true => Keys::All,
        false => own.clone(),
    };
    let mut attempt = 0;
    loop {
        let read = engine.call_replay(|source| {
            engine.pipeline().counters.replay_reads.add(1);
            Step::read(source, &engine.pipeline().config, wanted, &keys, to)
        });
        let Some(read) = read else {
            return Answer::Lost(wanted.missing);
        };
        let is_unavailable = matches!(read, Err(ReplayError::Unavailable(_)));
        let was_unavailable = reads.is_unavailable.swap(is_unavailable, Relaxed);
        match read {
            Ok(step) => return Answer::Step(reads.keep(wanted, step, to)),
            Err(ReplayError::Unavailable(error)) => {
                engine.pipeline().counters.replay_failures.add(1);
                if !was_unavailable {
                    emit!(warn, %error, "replay source is unavailable; watchers wait");
                }
                return Answer::Unavailable;
            }
            // The error may concern only keys that this watcher does not want.
            Err(_) if matches!(keys, Keys::All) => keys = own.clone(),
            Err(ReplayError::Compacted { oldest }) => {
                return Answer::Lost(Lagged {
                    last: (oldest - 1).min(last),
                    ..wanted.missing
                });
            }
            Err(ReplayError::Failed(error)) => {
                attempt += 1;
                engine.pipeline().counters.replay_failures.add(1);
                emit!(error, %error, first, last, attempt, "replay source failed");
                if attempt == ATTEMPTS {
                    return Answer::failed(wanted.missing);
                }
            }
        }
    }
}
