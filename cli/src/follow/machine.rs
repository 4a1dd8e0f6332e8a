//! The decisions of the follower, without a source, an output or a clock.
//!
//! Each method reports how a [`Step`] has ended, and returns the next one.
//!
//! | step | reported by | then |
//! | --- | --- | --- |
//! | a new hub | [`enter`](Machine::enter) | a watch at the position. After a gap, a state or a watch with a reset |
//! | `CheckState` | [`postpone`](Machine::postpone), if it cannot be read | changes continue, and the state stays due |
//! | `PassState` | [`passed_state`](Machine::passed_state) | a watch after that state |
//! | `Watch` | [`refused`](Machine::refused) | the next hub, or a gap |
//! | `Receive` | [`lagged`](Machine::lagged), [`silent`](Machine::silent), [`pending`](Machine::pending) | a gap, the next hub or the end |
//!
//! The machine also keeps the [`Mark`], which must be recorded before and after lines are passed on.

#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::path::PathBuf;

use kvwatch::{Bookmark, LagReason, Revision, WatchError};

use super::position::Unfinished;

/// The reason for the reset of a start without a position.
pub(crate) const AT_START: &str = "the start";
/// The reason for a state that an earlier start has not finished.
pub(crate) const UNFINISHED: &str = "the last state is incomplete";

/// The ways in which the commands follow differently.
#[derive(Clone, Copy)]
pub(super) struct Policy {
    /// Whether a state follows each reset.
    pub(super) wants_state: bool,
    /// Whether a start without `--position` gives a reset.
    pub(super) resets_at_start: bool,
    pub(super) end: End,
}

impl Policy {
    pub(super) fn is_once(self) -> bool {
        self.end != End::Never
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Never,
    /// After the backlog. The next start passes on what a silent source has kept back.
    Backlog,
    /// Once the output provably has everything up to the start.
    CaughtUp,
}

/// How far the output has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) bookmark: Bookmark,
    pub(super) unfinished: Option<Unfinished>,
}

/// The facts about a hub.
#[derive(Clone, Copy, Default)]
pub(super) struct Hub {
    /// These three are those of its source's kind.
    pub(super) is_remote: bool,
    pub(super) why_removed: &'static str,
    pub(super) why_diverged: &'static str,
    /// Whether it has other keys than the earlier lines.
    pub(super) has_other_keys: bool,
    /// Whether a restore has undone [changes that were begun](Machine::begun).
    pub(super) lacks_begun: bool,
    /// The start of SQLite's log, if that has never had a change.
    pub(super) unused_log: Option<Bookmark>,
}

/// What the follower does next. A text is the reason for a reset, unless noted.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Pass on a state if it can be read.
    ///
    /// A follower that has resumed lacks the last rows of a dropped table. A state without them would erase them for the
    /// consumer, and a wait would hold up the other tables.
    CheckState(String),
    /// Wait for a state, and pass it on.
    PassState(String),
    /// Open a watcher. Its reset comes afterwards, so a consumer that then reads its data again misses nothing.
    Watch {
        after: Option<Bookmark>,
        reset: Option<String>,
    },
    /// Pass on a reset, and keep the watcher.
    PassReset(String),
    Receive,
    /// The hub has ended, or has dropped changes that its source still has.
    NextHub,
    Done,
    /// End with this warning.
    GiveUp(String),
    /// End with this error.
    Fail(String),
}

pub(super) struct Machine {
    policy: Policy,
    mark: Option<Mark>,
    /// The file of `--position`, which is missing if there is no mark.
    file: Option<PathBuf>,
    /// The revision that `--once` must reach. Without one, it ends with its next watcher.
    goal: Option<Revision>,
    /// The reason for a state that is due, but cannot be read yet.
    postponed: Option<String>,
    hub: Hub,
    /// The position at which the hub was opened.
    entered_at: Option<Bookmark>,
}

impl Machine {
    /// Starts at a stored mark. The source has reached the revision `present`.
    pub(super) fn new(
        policy: Policy,
        mark: Option<Mark>,
        file: Option<PathBuf>,
        present: Revision,
    ) -> Self {
        Self {
            policy,
            mark,
            file,
            goal: (policy.is_once() && mark.is_some()).then_some(present),
            postponed: None,
            hub: Hub::default(),
            entered_at: None,
        }
    }

    pub(super) fn bookmark(&self) -> Option<Bookmark> {
        Some(self.mark?.bookmark)
    }

    pub(super) fn goal(&self) -> Option<Revision> {
        self.goal
    }

    /// The end of the changes that the output may have in part.
    pub(super) fn begun(&self) -> Option<Bookmark> {
        match self.mark?.unfinished? {
            Unfinished::Changes(last) => Some(last),
            Unfinished::State => None,
        }
    }

    pub(super) fn has_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    pub(super) fn enter(&mut self, hub: Hub) -> Step {
        self.hub = hub;
        self.entered_at = self.bookmark();
        let Some(mark) = self.mark else {
            return self.start_without_mark();
        };
        // Only a state replaces the unread changes.
        let resume_with_reset = |reason| Step::Watch {
            after: Some(mark.bookmark),
            reset: Some(reason),
        };
        if mark.unfinished == Some(Unfinished::State) {
            if self.policy.wants_state {
                return self.restart_if_readable(UNFINISHED.to_owned());
            }
            // The position does not store the first reason. No state repairs the gap, so this reset counts as one.
            return resume_with_reset(missing("the last reset was not handled"));
        }
        if hub.lacks_begun {
            return self.restart(missing(hub.why_diverged));
        }
        if !hub.has_other_keys {
            return watch(Some(mark.bookmark));
        }
        let reason = "the source has other keys now".to_owned();
        if self.policy.wants_state {
            return Step::PassState(reason);
        }
        resume_with_reset(reason)
    }

    fn start_without_mark(&self) -> Step {
        if self.policy.wants_state || self.policy.resets_at_start {
            return self.restart(AT_START.to_owned());
        }
        let Some(file) = &self.file else {
            return watch(None);
        };
        // Nothing was missed. The bookmark keeps a first change that arrives before the watcher opens.
        if let Some(start) = self.hub.unused_log {
            return watch(Some(start));
        }
        // A first start looks like a lost file, as in a new container.
        self.restart(format!(
            "changes may be missing, because the position file {} did not exist",
            file.display()
        ))
    }

    /// Continues without a state that cannot be read.
    pub(super) fn postpone(&mut self, reason: String, has_watcher: bool) -> Step {
        self.postponed = Some(reason);
        if has_watcher {
            return Step::Receive;
        }
        watch(self.bookmark())
    }

    /// Returns the mark before the lines of a state.
    pub(super) fn begin_state(&mut self, bookmark: Bookmark) -> Mark {
        self.postponed = None;
        self.set_mark(bookmark, Some(Unfinished::State))
    }

    pub(super) fn passed_state(&mut self, bookmark: Bookmark) -> (Mark, Step) {
        (self.passed_reset(bookmark), watch(Some(bookmark)))
    }

    /// Returns the mark after the reset of a new watcher.
    pub(super) fn passed_reset(&mut self, bookmark: Bookmark) -> Mark {
        self.set_mark(bookmark, None)
    }

    /// Returns the mark before changes that end at `last`, unless the current one covers them.
    pub(super) fn begin_changes(&mut self, last: Bookmark) -> Option<Mark> {
        if self
            .begun()
            .is_some_and(|begun| begun.revision >= last.revision)
        {
            return None;
        }
        Some(self.set_mark(self.bookmark()?, Some(Unfinished::Changes(last))))
    }

    /// Returns the mark of an output that has everything up to the bookmark.
    pub(super) fn advance(&mut self, bookmark: Bookmark) -> Mark {
        let beyond = self
            .begun()
            .filter(|begun| begun.revision > bookmark.revision);
        self.set_mark(bookmark, beyond.map(Unfinished::Changes))
    }

    /// Handles an output that has dropped its lines. The mark keeps the reset due if the source must be opened again first.
    pub(super) fn dropped(&mut self, cause: &str, present: Bookmark) -> (Mark, Step) {
        let mark = self.set_mark(present, Some(Unfinished::State));
        (mark, self.restart(missing(cause)))
    }

    /// Handles a hub that refuses a watcher.
    pub(super) fn refused(&self, error: &WatchError) -> Step {
        match error {
            WatchError::Closed(_) => Step::NextHub,
            WatchError::Compacted { .. } if self.can_request_again() => Step::NextHub,
            WatchError::Compacted { .. } => self.restart(missing(self.hub.why_removed)),
            WatchError::OtherEpoch { .. } | WatchError::RolledBack { .. } => {
                self.restart(missing(self.hub.why_diverged))
            }
            _ => Step::Fail(error.to_string()),
        }
    }

    pub(super) fn lagged(&self, cause: LagReason) -> Step {
        let reason = match cause {
            LagReason::Removed if self.can_request_again() => return Step::NextHub,
            LagReason::Removed | LagReason::Lost => missing(self.hub.why_removed),
            other => missing(other),
        };
        if self.policy.wants_state {
            self.restart_if_readable(reason)
        } else {
            Step::PassReset(reason)
        }
    }

    /// Returns the step that comes before the next receive, if there is one.
    pub(super) fn pending(&self, has_state: bool) -> Option<Step> {
        let reached = self.bookmark().map(|bookmark| bookmark.revision);
        if self.policy.is_once() && reached >= self.goal {
            return Some(Step::Done);
        }
        self.postponed
            .clone()
            .filter(|_| has_state)
            .map(Step::PassState)
    }

    /// Handles a hub that has rested at this revision for long, while its source has this error.
    pub(super) fn silent(&mut self, revision: Revision, error: Option<impl Display>) -> Step {
        let Some(goal) = self.goal.filter(|goal| revision < *goal) else {
            return Step::Receive;
        };
        if let Some(error) = error {
            return Step::Fail(format!("the backlog is incomplete: {error}"));
        }
        // An old etcd does not report revisions that change only other keys. A stalled link looks the same.
        let silence = format!("the source is silent before its revision {goal}");
        if self.policy.end == End::Backlog {
            return Step::GiveUp(format!(
                "{silence}: if it has more changes, the next start prints them"
            ));
        }
        self.goal = None;
        self.restart(format!("changes may be missing, because {silence}"))
    }

    /// Starts the output anew at the present.
    fn restart(&self, reason: String) -> Step {
        if self.policy.wants_state {
            return Step::PassState(reason);
        }
        Step::Watch {
            after: None,
            reset: Some(reason),
        }
    }

    fn restart_if_readable(&self, reason: String) -> Step {
        if self.policy.wants_state && !self.policy.is_once() && !self.hub.is_remote {
            return Step::CheckState(reason);
        }
        self.restart(reason)
    }

    /// Whether the source may still have the changes that its hub has dropped. Each new attempt must make progress.
    fn can_request_again(&self) -> bool {
        self.hub.is_remote && self.bookmark() != self.entered_at
    }

    fn set_mark(&mut self, bookmark: Bookmark, unfinished: Option<Unfinished>) -> Mark {
        let postponed = self.postponed.as_ref().map(|_| Unfinished::State);
        *self.mark.insert(Mark {
            bookmark,
            unfinished: postponed.or(unfinished),
        })
    }
}

fn watch(after: Option<Bookmark>) -> Step {
    Step::Watch { after, reset: None }
}

/// The reason for a reset with this cause.
fn missing(cause: impl Display) -> String {
    format!("changes are missing, because {cause}")
}
