//! How a watcher that is behind reads on: from the history, or from the store's own log.

use std::sync::Arc;

use crate::change::Revision;
use crate::engine::Engine;
use crate::engine::shared_steps::{ReplayStep, SharedSteps};
use crate::error::ReplayError;
use crate::lagged::{LagReason, Lagged};
use crate::log::history::Step;
use crate::log::records::Records;
use crate::log::runs::Runs;
use crate::log::segment::{Picking, Run, Segment};
use crate::options::Filter;
use crate::registry::queue::Queue;
use crate::replay::{Replay, ReplayRequest, Replayed};
use crate::selector::Selector;
use crate::sync::trace::emit;

/// The number of times in a row that a failed read of the store is tried before it becomes a lag.
const MAX_ATTEMPTS: u32 = 3;

/// A watcher's position in the history, kept from step to step.
#[derive(Debug, Default)]
pub(crate) struct HistoryCursor {
    entry: u64,
    /// Everything up to here must be read from the store, whatever was dispatched: without a history,
    /// events that no watcher wanted were not sent.
    unsent_up_to: Revision,
    /// Boxed, because few watchers ever have one.
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Default)]
struct Rare {
    /// Held while the watcher reads from the store.
    shared_steps: Option<Arc<SharedSteps>>,
    /// The last lag that heals.
    healing: Option<Lagged>,
}

impl HistoryCursor {
    pub(crate) fn new(unsent_up_to: Revision) -> Self {
        Self {
            unsent_up_to,
            ..Self::default()
        }
    }

    /// The last lag that heals.
    pub(crate) fn healing(&self) -> Option<&Lagged> {
        self.rare.as_ref()?.healing.as_ref()
    }

    /// Called when the watcher does not read from the store any more.
    fn give_back_shared_steps(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.shared_steps = None;
            if rare.healing.is_none() {
                self.rare = None;
            }
        }
    }

    /// Reads one bounded step at `next`, and adds what matches to `ready`. Returns the revisions
    /// missed, if there is a lag at `next`.
    ///
    /// Runs on the receiver's thread. The history is locked only while its segments' reference
    /// counts are raised; matching, and reading from the store, happen without a lock.
    pub(crate) fn read_on(
        &mut self,
        engine: &Engine,
        selector: &Selector,
        queue: &Queue,
        next: Revision,
        ready: &mut Runs,
    ) -> Option<Lagged> {
        let step = engine.history.read().read(next, &mut self.entry);
        if !matches!(step, Step::Lagged(_)) {
            self.give_back_shared_steps();
        }
        let (lagged, upto) = match step {
            Step::Head(head) => (None, head),
            Step::Segments(segments, skip) => {
                let upto = segments[segments.len() - 1].last();
                let skips = std::iter::once(skip).chain(std::iter::repeat(0));
                for (segment, skip) in segments.iter().zip(skips) {
                    select(queue.filter, selector, segment, skip, ready);
                }
                (None, upto)
            }
            Step::Resync(resync) => {
                let lagged = if next <= resync.gap.first {
                    // Delivered by the receives after the one that reports the lag.
                    if let Some(difference) = &resync.difference {
                        select(queue.filter, selector, difference, 0, ready);
                    }
                    resync.gap
                } else {
                    resync.unhealed(next)
                };
                (Some(lagged), resync.revision())
            }
            Step::Lagged(missing) => {
                let rare = self.rare.get_or_insert_default();
                let shared = rare
                    .shared_steps
                    .get_or_insert_with(|| SharedSteps::of(&engine.shared_steps));
                match replay(engine, shared, selector, queue, missing, ready) {
                    Ok(upto) => (None, upto),
                    Err(lagged) => (Some(lagged), lagged.last),
                }
            }
        };
        let (next, unsent) = ((upto + 1).max(next), self.unsent_up_to);
        let appended = || engine.revisions.appended_before_return(next).max(unsent);
        if queue.advance(next, appended) {
            engine.counters.caught_up.add(1);
            emit!(debug, watcher = %queue.id, revision = upto, "watcher caught up");
            // Events published before this watcher registered may still wait, or may be sent late:
            // the publisher has checked the interest without it.
            engine.request_dispatch(engine.revisions.claimed());
        }
        if let Some(lagged) = lagged {
            let Lagged {
                first,
                last,
                reason,
                heals,
            } = lagged;
            if heals {
                self.rare.get_or_insert_default().healing = Some(lagged);
            }
            engine.counters.lagged.add(1);
            emit!(warn, watcher = %queue.id, first, last, %reason, "watcher lagged");
        }
        lagged
    }
}

/// Reads revisions from the store that the history does not hold. Returns the revision up to which
/// they were read, or those that are lost.
fn replay(
    engine: &Engine,
    shared_steps: &SharedSteps,
    selector: &Selector,
    queue: &Queue,
    missing: Lagged,
    ready: &mut Runs,
) -> Result<Revision, Lagged> {
    let Lagged { first, last, .. } = missing;
    let request = ReplayRequest {
        prev_values: queue.with_prev,
        ..ReplayRequest::new(selector, first, last)
    };
    let mut deliver = |step: &ReplayStep| {
        if let Some(segment) = &step.segment {
            let skip = segment.records.partition_point(|it| it.revision < first);
            select(queue.filter, selector, segment, skip, ready);
        }
        Ok(step.upto)
    };
    if let Some(step) = shared_steps.find(&request) {
        return deliver(&step);
    }
    for attempt in 1..=MAX_ATTEMPTS {
        let read = engine
            .call_replay(|source| read_checked(source, request, engine.config.epochs.current()));
        let read = read.ok_or(missing)?;
        engine.counters.replay_reads.add(1);
        match read {
            Ok(step) => {
                // Another watcher may have read the same step meanwhile.
                let step = shared_steps.find(&request).unwrap_or_else(|| {
                    shared_steps.insert(&request, &step);
                    step
                });
                return deliver(&step);
            }
            Err(ReplayError::Compacted { oldest }) => {
                return Err(Lagged {
                    last: (oldest - 1).min(last),
                    ..missing
                });
            }
            Err(ReplayError::Failed(error)) => {
                engine.counters.replay_failures.add(1);
                emit!(error, %error, first, last, attempt, "replay source failed");
            }
        }
    }
    Err(Lagged {
        reason: LagReason::ReplayFailed,
        ..missing
    })
}

/// Reads one step, and checks that the source returns what [`Replay::read`] demands.
fn read_checked(
    source: &dyn Replay,
    request: ReplayRequest<'_>,
    epoch: u64,
) -> Result<ReplayStep, ReplayError> {
    let ReplayRequest { from, to, .. } = request;
    let broken = |what: String| Err(ReplayError::Failed(what.into()));
    let Replayed { transactions, upto } = match source.read(request) {
        Ok(replayed) => replayed,
        Err(ReplayError::Compacted { oldest }) if oldest <= from => {
            return broken(format!(
                "the replay source refused revision {from} as compacted, and names {oldest} as the \
                 oldest; it must be above {from}"
            ));
        }
        Err(error) => return Err(error),
    };
    let mut records = Records::default();
    let mut last = from - 1;
    for (revision, changes) in transactions {
        if revision <= last || revision > to {
            return broken(format!(
                "the replay source returned revision {revision}; it must be in {}..={to}",
                last + 1
            ));
        }
        last = revision;
        for change in &changes {
            records.push(revision, change);
        }
    }
    if upto < last.max(from) || upto > to {
        return broken(format!(
            "the replay source reports that it read up to revision {upto}; it must be in {}..={to}",
            last.max(from)
        ));
    }
    records.find_spans();
    let segment = Segment::non_empty(epoch, records);
    Ok(ReplayStep { segment, upto })
}

/// Adds the records of a segment that a watcher wants, from `skip` on, to `ready`.
fn select(filter: Filter, selector: &Selector, segment: &Segment, skip: usize, ready: &mut Runs) {
    let mut picking: Option<Picking> = None;
    for span in segment.records.spans(skip) {
        let first = &segment.records[span.start as usize];
        if filter.passes(first.kind()) && selector.matches(segment.records.key(first)) {
            match &mut picking {
                Some(picking) => picking.add(span),
                None => picking = Some(Picking::new(span)),
            }
        }
    }
    if let Some(picking) = picking {
        ready.push_back(Run::new(segment, picking).detach_if_sparse());
    }
}
