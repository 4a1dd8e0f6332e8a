//! The indexes of the records that a watcher matches in one segment.

use std::ops::Range;
use std::sync::Arc;

/// The records of a segment that a run holds. Adjacent records need no allocation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Matches {
    Span { start: u32, end: u32 },
    List(Arc<[u32]>),
}

impl Matches {
    /// Holds these indexes, which must be distinct. `None` if there are none.
    pub(crate) fn from_sorted(indexes: &[u32]) -> Option<Self> {
        let span = *indexes.first()?..*indexes.last()? + 1;
        if span.len() == indexes.len() {
            return Some(span.into());
        }
        Some(Self::List(indexes.into()))
    }

    /// Whether this is a list that has another owner.
    pub(super) fn is_shared(&self) -> bool {
        matches!(self, Self::List(list) if Arc::strong_count(list) > 1)
    }
}

impl From<Range<u32>> for Matches {
    fn from(Range { start, end }: Range<u32>) -> Self {
        Self::Span { start, end }
    }
}

/// Collects matches in growing order.
#[derive(Debug)]
pub(crate) enum MatchesBuilder {
    Finished(Matches),
    Growing(Vec<u32>),
}

impl MatchesBuilder {
    pub(crate) fn new(span: Range<u32>) -> Self {
        Self::Finished(span.into())
    }

    /// Adds the records of `span`, which must follow all earlier ones.
    pub(crate) fn add(&mut self, span: Range<u32>) {
        match self {
            Self::Finished(Matches::Span { end, .. }) if span.start == *end => *end = span.end,
            Self::Finished(_) => {
                // Most lists stay this short, and then never grow.
                let mut list = Vec::with_capacity(8);
                self.append_to(&mut list);
                list.extend(span);
                *self = Self::Growing(list);
            }
            Self::Growing(list) => list.extend(span),
        }
    }

    /// Appends the picked indexes to `indexes`.
    pub(crate) fn append_to(&self, indexes: &mut Vec<u32>) {
        match self {
            Self::Finished(Matches::Span { start, end }) => indexes.extend(*start..*end),
            Self::Finished(Matches::List(list)) => indexes.extend_from_slice(list),
            Self::Growing(list) => indexes.extend_from_slice(list),
        }
    }

    /// The matches so far. The results of all calls share one list.
    #[inline(always)]
    pub(crate) fn share(&mut self) -> Matches {
        match self {
            Self::Finished(matches) => matches.clone(),
            Self::Growing(list) => {
                let matches = Matches::List(list[..].into());
                *self = Self::Finished(matches.clone());
                matches
            }
        }
    }
}
