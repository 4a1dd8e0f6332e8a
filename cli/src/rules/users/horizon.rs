//! The oldest revision after which a visitor may resume.
//!
//! Nothing tells a returning visitor from a new one who has invented a bookmark. The history has rows that were public
//! once, so visitors get only its last minute.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvwatch::Revision;

/// Covers a heartbeat and a few reconnects. A visitor who stays away for longer gets a new state.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Commits within this time share a sample, which bounds the memory.
const RESOLUTION: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Horizon {
    /// The time of each sample's first commit, and the revision of its last.
    recent: VecDeque<(Instant, Revision)>,
    expired: Revision,
}

impl Horizon {
    pub(super) fn note_commit(&mut self, revision: Revision, now: Instant) {
        match self.recent.back_mut() {
            Some((start, last)) if now - *start < RESOLUTION => *last = revision,
            _ => {
                self.advance(now);
                self.recent.push_back((now, revision));
            }
        }
    }

    /// Returns the last commit that is too old for a visitor.
    pub(super) fn advance(&mut self, now: Instant) -> Revision {
        while let Some((_, last)) = self
            .recent
            .pop_front_if(|(start, _)| now - *start > MAX_AGE)
        {
            self.expired = last;
        }
        self.expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trails_the_commits_by_a_minute() {
        let start = Instant::now();
        let time = |revision: Revision| start + Duration::from_millis(100 * revision);
        let mut horizon = Horizon::default();
        for revision in 1..=3000 {
            horizon.note_commit(revision, time(revision));
        }
        assert!(horizon.recent.len() <= 61);
        assert_eq!(horizon.advance(time(3000)), 2400);
        assert_eq!(horizon.advance(time(3300)), 2700);
        assert_eq!(horizon.advance(time(99_999)), 3000);
    }
}
