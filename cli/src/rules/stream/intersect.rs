//! The intersection of two selectors.

use kvwatch::{Selector, SelectorPart};

use crate::rules::group::served_key;

/// The keys that both selectors match, or `None` if there are none. It takes linear time.
pub(crate) fn intersect(one: &Selector, other: &Selector) -> Option<Selector> {
    // The parts of a selector are sorted and disjoint.
    let mut left = one.parts().filter_map(Span::new).peekable();
    let mut right = other.parts().filter_map(Span::new).peekable();
    let mut both = Vec::new();
    while let (Some(one), Some(other)) = (left.peek(), right.peek()) {
        both.extend(one.overlap(other));
        if one.end <= other.end {
            left.next();
        } else {
            right.next();
        }
    }
    (!both.is_empty()).then(|| Selector::any(both))
}

/// The first key of a part, and the end of its keys.
pub(super) fn bounds(part: SelectorPart<'_>) -> Option<(&[u8], End)> {
    Span::new(part).map(|span| (span.start, span.end))
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Vec<u8>),
    Open,
}

impl End {
    /// Turns the end of watched keys into that of the client's.
    pub(super) fn without_group(self) -> Self {
        match self {
            Self::Before(end) => Self::Before(served_key(&end).to_vec()),
            Self::Open => Self::Open,
        }
    }

    pub(super) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

/// A part of a selector, with its bounds.
struct Span<'a> {
    keys: Selector,
    start: &'a [u8],
    end: End,
}

impl<'a> Span<'a> {
    fn new(part: SelectorPart<'a>) -> Option<Self> {
        let (keys, start, end) = match part {
            SelectorPart::Exact(key) => {
                (Selector::exact(key), key, End::Before([key, &[0]].concat()))
            }
            SelectorPart::Prefix(prefix) => (Selector::prefix(prefix), prefix, end_of(prefix)),
            SelectorPart::Range(start, end) => (
                Selector::range(start..end),
                start,
                End::Before(end.to_vec()),
            ),
            SelectorPart::FromKey(start) => (Selector::from_key(start), start, End::Open),
            SelectorPart::All => (Selector::all(), &[][..], End::Open),
            _ => return None,
        };
        Some(Self { keys, start, end })
    }

    fn overlap(&self, other: &Self) -> Option<Selector> {
        let start = self.start.max(other.start);
        let end = (&self.end).min(&other.end);
        // A key or a prefix is cheaper to watch than the same range.
        for span in [self, other] {
            if span.start == start && span.end == *end {
                return Some(span.keys.clone());
            }
        }
        match end {
            End::Before(end) => (start < &end[..]).then(|| Selector::range(start..&end[..])),
            End::Open => Some(Selector::from_key(start)),
        }
    }
}

pub(super) fn end_of(prefix: &[u8]) -> End {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => End::Before([&prefix[..last], &[prefix[last] + 1]].concat()),
        None => End::Open,
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    fn key(rng: &mut Rng) -> Vec<u8> {
        (0..rng.usize(..4))
            .map(|_| [0, 1, 255][rng.usize(..3)])
            .collect()
    }

    fn part(rng: &mut Rng) -> Selector {
        match (rng.u8(..8), key(rng), key(rng)) {
            (0, start, _) => Selector::from_key(start),
            (1..3, prefix, _) => Selector::prefix(prefix),
            (_, start, end) if start < end => Selector::range(start..end),
            (_, key, _) => Selector::exact(key),
        }
    }

    #[test]
    fn matches_exactly_the_keys_of_both() {
        let mut rng = Rng::with_seed(1);
        for _ in 0..1_000 {
            let [one, other] =
                [(); 2].map(|()| Selector::any((0..rng.usize(..4)).map(|_| part(&mut rng))));
            let both = intersect(&one, &other);
            for key in (0..50).map(|_| key(&mut rng)) {
                let matches = both.as_ref().is_some_and(|both| both.matches(&key));
                assert_eq!(
                    matches,
                    one.matches(&key) && other.matches(&key),
                    "{one:?} {other:?}"
                );
            }
        }
    }
}
