//! The time of the next run: after changes have settled, or after the pause that follows a failure.

use std::rc::Rc;
use std::time::{Duration, Instant};

use kvwatch::Backoff;
use tokio::sync::Notify;

use super::planner::Pause;
use crate::args::Run;
use crate::terminal::say;

const PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// A change shortens a pause only to this. The failing command itself may cause the changes.
const PAUSE_DESPITE_CHANGES: Duration = Duration::from_secs(1);

pub(super) struct Schedule {
    settle: Duration,
    max_delay: Duration,
    /// `None` after the first run.
    max_start_delay: Option<Duration>,
    /// The latest start for the changes that no run has had.
    deadline: Option<Instant>,
    last_change: Instant,
    /// The failures since the last success.
    failures: u32,
    last_failure: Instant,
    is_searching: bool,
    changed: Rc<Notify>,
}

impl Schedule {
    pub(super) fn new(args: &Run) -> Self {
        Self {
            settle: args.settle,
            max_delay: args.max_delay(),
            max_start_delay: Some(args.max_start_delay()),
            deadline: None,
            last_change: Instant::now(),
            failures: 0,
            last_failure: Instant::now(),
            is_searching: false,
            changed: Rc::default(),
        }
    }

    /// Notifies of each change.
    pub(super) fn changed(&self) -> Rc<Notify> {
        Rc::clone(&self.changed)
    }

    /// `None` if the last run has succeeded, and nothing has changed since its start.
    pub(super) fn due(&self) -> Option<Instant> {
        if self.is_searching {
            return Some(self.last_failure);
        }
        let quiet = self.last_change + self.settle;
        let settled = self.deadline.map(|deadline| quiet.min(deadline));
        if self.failures == 0 {
            return settled;
        }
        let pause = PAUSES.delay(self.failures);
        Some(match settled {
            Some(settled) => settled.max(self.last_failure + pause.min(PAUSE_DESPITE_CHANGES)),
            None => self.last_failure + pause,
        })
    }

    pub(super) fn note_change(&mut self) {
        self.last_change = Instant::now();
        self.deadline
            .get_or_insert(self.last_change + self.max_delay);
        self.changed.notify_one();
    }

    pub(super) fn note_reset(&mut self) {
        if let Some(delay) = self.max_start_delay {
            self.deadline.get_or_insert(Instant::now() + delay);
        }
        self.note_change();
    }

    /// Notes that a run has left work for the next, which need not settle again.
    pub(super) fn note_remainder(&mut self) {
        self.deadline = Some(Instant::now());
    }

    pub(super) fn note_start(&mut self) {
        self.deadline = None;
        self.is_searching = false;
        self.max_start_delay = None;
    }

    pub(super) fn note_success(&mut self) {
        self.failures = 0;
    }

    /// Reports the failure, with the pause that follows unless something changes.
    pub(super) fn note_failure(&mut self, reason: &str, pause: Pause) {
        self.last_failure = Instant::now();
        self.failures = match pause {
            Pause::None => {
                self.is_searching = true;
                return;
            }
            Pause::Shortest => 1,
            Pause::Longer => self.failures.saturating_add(1),
        };
        let pause = PAUSES.delay(self.failures);
        say(format_args!("{reason}: trying again in {pause:.1?}"));
    }
}
