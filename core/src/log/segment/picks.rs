//! The indexes of the records that a watcher matches in one segment.

use std::ops::Range;
use std::sync::Arc;

/// The records of a segment that a run holds. They are nearly always adjacent, and then need no
/// allocation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Picks {
    Span { start: u32, end: u32 },
    List(Arc<[u32]>),
}

impl Picks {
    /// Whether this is a list that has another owner.
    pub(super) fn is_shared(&self) -> bool {
        matches!(self, Self::List(list) if Arc::strong_count(list) > 1)
    }
}

/// Collects picks in growing order.
#[derive(Clone, Debug)]
pub(crate) enum Picking {
    Span {
        start: u32,
        end: u32,
    },
    List(Vec<u32>),
    /// A list that all clones share.
    Shared(Arc<[u32]>),
}

impl Picking {
    pub(crate) fn new(span: Range<u32>) -> Self {
        Self::Span {
            start: span.start,
            end: span.end,
        }
    }

    /// Picks these indexes, which must be distinct. `None` if there are none.
    pub(crate) fn from_sorted(indexes: &[u32]) -> Option<Self> {
        let span = *indexes.first()?..*indexes.last()? + 1;
        if span.len() == indexes.len() {
            return Some(Self::new(span));
        }
        Some(Self::Shared(indexes.into()))
    }

    /// Adds the records of `span`, which must not start before the span added last. Records that
    /// are picked already are not added again.
    pub(crate) fn add(&mut self, span: Range<u32>) {
        match self {
            Self::Span { end, .. } if span.end <= *end => {}
            Self::Span { end, .. } if span.start <= *end => *end = span.end,
            Self::List(list) => {
                let next = list.last().map_or(0, |last| last + 1);
                list.extend(span.start.max(next)..span.end);
            }
            Self::Span { .. } | Self::Shared(_) => self.start_list(span),
        }
    }

    fn start_list(&mut self, span: Range<u32>) {
        // Most lists stay this short, and then never grow.
        let mut list = Vec::with_capacity(8);
        self.append_to(&mut list);
        *self = Self::List(list);
        self.add(span);
    }

    /// Appends the picked indexes to `indexes`.
    pub(crate) fn append_to(&self, indexes: &mut Vec<u32>) {
        match self {
            Self::Span { start, end } => indexes.extend(*start..*end),
            Self::List(list) => indexes.extend_from_slice(list),
            Self::Shared(list) => indexes.extend_from_slice(list),
        }
    }

    /// Lets later clones share the list.
    pub(crate) fn share(&mut self) {
        if let Self::List(list) = self {
            *self = Self::Shared(list[..].into());
        }
    }

    #[inline(always)]
    pub(super) fn finish(self) -> Picks {
        match self {
            Self::Span { start, end } => Picks::Span { start, end },
            Self::List(list) => Picks::List(list.into()),
            Self::Shared(list) => Picks::List(list),
        }
    }
}
