//! One checked read of the store's log, and the events that a watcher wants of it.

use std::mem;
use std::sync::Arc;

use crate::change::Revision;
use crate::engine::config::Config;
use crate::error::ReplayError;
use crate::lagged::{LagReason, Lagged};
use crate::log::history::STEP_BYTES;
use crate::log::key_order::KeyOrder;
use crate::log::records::Records;
use crate::log::segment::{Run, SEGMENT_EVENTS, Segment};
use crate::options::Filter;
use crate::replay::{Replay, ReplayRequest, Replayed};
use crate::selector::Selector;

/// The most events of a step for all keys. Every watcher of a crowd pays a lookup and a wakeup per step.
pub(super) const SHARED_EVENTS: usize = 16 * SEGMENT_EVENTS;

/// The step that a watcher needs next.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) selector: Arc<Selector>,
    pub(super) prev_values: bool,
    /// The revisions that the history lacks. The step starts them.
    pub(super) missing: Lagged,
}

/// The keys whose changes a step holds.
#[derive(Clone, Debug)]
pub(super) enum Keys {
    Own(Arc<Selector>),
    All,
}

/// The revisions, keys and values that a step covers.
#[derive(Clone, Debug)]
pub(super) struct Extent {
    pub(super) from: Revision,
    pub(super) upto: Revision,
    pub(super) keys: Keys,
    pub(super) prev_values: bool,
}

impl Extent {
    /// Whether this has the wanted keys and values, at any revision.
    pub(super) fn suits(&self, wanted: &Wanted) -> bool {
        let has_keys = || match &self.keys {
            Keys::Own(selector) => *selector == wanted.selector,
            Keys::All => true,
        };
        self.upto <= wanted.missing.last && self.prev_values >= wanted.prev_values && has_keys()
    }

    /// Whether this is the wanted step. It may begin earlier.
    pub(super) fn answers(&self, wanted: &Wanted) -> bool {
        (self.from..=self.upto).contains(&wanted.missing.first) && self.suits(wanted)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ReplayStep {
    pub(super) extent: Extent,
    pub(super) segment: Option<Segment>,
    /// Spares each watcher of a crowd a pass over all records.
    pub(super) order: Option<KeyOrder>,
}

/// The outcome of reading a step.
#[derive(Debug)]
pub(crate) enum Answer {
    Step(ReplayStep),
    Lost(Lagged),
    /// The source may have the step later.
    Unavailable,
}

impl Answer {
    pub(super) fn failed(missing: Lagged) -> Self {
        Self::Lost(Lagged {
            reason: LagReason::ReplayFailed,
            ..missing
        })
    }
}

impl ReplayStep {
    /// Reads these keys from the first wanted revision, at most up to `to`.
    pub(super) fn read(
        source: &dyn Replay,
        config: &Config,
        wanted: &Wanted,
        keys: &Keys,
        to: Revision,
    ) -> Result<Self, ReplayError> {
        let from = wanted.missing.first;
        let prev_values = wanted.prev_values;
        let (selector, max_events) = match keys {
            Keys::Own(selector) => (&**selector, SEGMENT_EVENTS),
            Keys::All => (&config.keys, SHARED_EVENTS),
        };
        let request = ReplayRequest {
            prev_values,
            max_events,
            ..ReplayRequest::new(selector, from, to)
        };
        let (records, upto) = read_checked(source, request)?;
        Ok(Self {
            order: matches!(keys, Keys::All).then(|| KeyOrder::of(&records)),
            segment: Segment::non_empty(config.epochs.current(), records),
            extent: Extent {
                from,
                upto,
                keys: keys.clone(),
                prev_values,
            },
        })
    }

    /// The last revision that the step covers.
    pub(crate) fn upto(&self) -> Revision {
        self.extent.upto
    }

    pub(super) fn bytes(&self) -> usize {
        self.segment.as_ref().map_or(0, Segment::bytes)
    }

    /// Whether a transaction has made the step much larger than requested.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes() > 2 * STEP_BYTES
    }

    /// Whether the step is known, without a scan, to have at most `count` events of these keys.
    pub(super) fn has_at_most(&self, count: usize, keys: &Selector) -> bool {
        let Some((segment, order)) = self.segment.as_ref().zip(self.order.as_ref()) else {
            return false;
        };
        let found = order.search(&segment.records, keys);
        let most = found.map_or(segment.records.len(), |lists| lists.map(<[u32]>::len).sum());
        most <= count
    }

    /// The events that a watcher wants, from revision `first` on.
    pub(crate) fn select(&self, filter: Filter, keys: &Selector, first: Revision) -> Option<Run> {
        let segment = self.segment.as_ref()?;
        let skip = segment
            .records
            .partition_point(|record| record.revision < first);
        match &self.order {
            Some(order) => order.select(segment, filter, keys, skip),
            None => segment.select(filter, keys, skip),
        }
    }
}

/// Reads one step, and checks that the source returns what [`Replay::read`] demands.
fn read_checked(
    source: &dyn Replay,
    request: ReplayRequest<'_>,
) -> Result<(Records, Revision), ReplayError> {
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
    Ok((records, upto))
}

/// A watcher gets its events after this many steps, even if they are few.
const MAX_STEPS: u32 = 32;
/// The most events of one step, and the most bytes in all, that are copied for one watcher.
const MAX_EVENTS: usize = 64;
const MAX_BYTES: usize = 16 * 1024;

/// The few events of one watcher in consecutive shared steps, copied into one step of its own.
///
/// Most watchers of a crowd want little of each step. They then need one wakeup and one response for many steps.
#[derive(Debug)]
pub(super) struct Gathering {
    /// Starts after the gathered steps.
    pub(super) wanted: Wanted,
    from: Revision,
    steps: u32,
    records: Records,
    bytes: usize,
    epoch: u64,
}

impl Gathering {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            from: wanted.missing.first,
            wanted,
            steps: 0,
            records: Records::default(),
            bytes: 0,
            epoch: 0,
        }
    }

    /// Adds the wanted step. Returns the watcher's next step, unless more can be gathered.
    pub(super) fn add(&mut self, step: &ReplayStep) -> Option<ReplayStep> {
        let Wanted {
            selector, missing, ..
        } = &self.wanted;
        let select = || step.select(Filter::All, selector, missing.first);
        let few = step.has_at_most(MAX_EVENTS, selector).then(select);
        if !few.is_some_and(|run| run.is_none_or(|run| self.copy(&run))) {
            return self.finish().or_else(|| Some(step.clone()));
        }
        self.steps += 1;
        self.wanted.missing.first = step.upto() + 1;
        let is_complete = self.steps == MAX_STEPS || step.upto() == self.wanted.missing.last;
        is_complete.then(|| self.finish()).flatten()
    }

    /// Returns whether the events fit.
    fn copy(&mut self, run: &Run) -> bool {
        self.bytes += (0..run.len()).map(|nth| run.bytes_of(nth)).sum::<usize>();
        let fits = self.bytes <= MAX_BYTES;
        if fits {
            run.copy_into(&mut self.records);
            self.epoch = run.records().epoch();
        }
        fits
    }

    /// Takes the gathered steps as one, if there are any.
    pub(super) fn finish(&mut self) -> Option<ReplayStep> {
        (mem::take(&mut self.steps) > 0).then(|| ReplayStep {
            extent: Extent {
                from: self.from,
                upto: self.wanted.missing.first - 1,
                keys: Keys::Own(Arc::clone(&self.wanted.selector)),
                prev_values: self.wanted.prev_values,
            },
            segment: Segment::non_empty(self.epoch, mem::take(&mut self.records)),
            order: None,
        })
    }
}
