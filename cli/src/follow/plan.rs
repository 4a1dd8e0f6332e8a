//! The flags of `tail` and `run`, resolved into one value.

use std::path::PathBuf;

use super::machine::{End, Policy};
use super::position::Effect;
use crate::args::{Follow, Keys, Run, Tail};
use crate::database::migrating;
use crate::source::{Consumer, DuringMigration, Position, Start};

pub(crate) struct Plan {
    pub(super) keys: Keys,
    pub(super) policy: Policy,
    pub(super) position: Option<PathBuf>,
    pub(super) wants_prev: bool,
    wants_incomplete_rows: bool,
    /// Whether a state also brings the consumer from one choice of keys to any other.
    pub(super) adapts_to_keys: bool,
    /// Whether a source that cannot resume is refused.
    must_resume: bool,
    /// Set if a start that cannot resume would pass on nothing but a reset.
    pub(super) remedy_for_resets: Option<&'static str>,
}

impl Plan {
    pub(crate) fn for_tail(Tail { follow, once }: &Tail) -> Self {
        let has_position = follow.position.is_some();
        let policy = Policy {
            wants_state: follow.state || (*once && !has_position),
            resets_at_start: false,
            end: if *once { End::Backlog } else { End::Never },
        };
        Self {
            must_resume: has_position,
            ..Self::new(
                follow,
                policy,
                "add --state, or use `kvwatch run --incremental`",
            )
        }
    }

    pub(crate) fn for_run(run: &Run, effect: Effect) -> Self {
        let policy = Policy {
            wants_state: run.follow.state || matches!(effect, Effect::InLedger | Effect::Never),
            resets_at_start: run.follow.position.is_none(),
            end: if run.once { End::CaughtUp } else { End::Never },
        };
        Self {
            adapts_to_keys: matches!(effect, Effect::InLedger),
            ..Self::new(
                &run.follow,
                policy,
                "add --incremental to get the rows that differ",
            )
        }
    }

    fn new(flags: &Follow, policy: Policy, remedy_for_resets: &'static str) -> Self {
        let needs_changes = flags.position.is_some() && policy.is_once() && !policy.wants_state;
        Self {
            keys: flags.keys.clone(),
            policy,
            position: flags.position.clone(),
            wants_prev: flags.prev,
            wants_incomplete_rows: flags.incomplete_rows,
            adapts_to_keys: false,
            must_resume: false,
            remedy_for_resets: needs_changes.then_some(remedy_for_resets),
        }
    }

    /// What the source must provide for a start at this position.
    pub(super) fn start(&self, after: Option<Position>) -> Start {
        let is_once = self.policy.is_once();
        let reads_state = self.policy.wants_state || self.keys.are_derived();
        // The migration waits for its own step. A follower that it starts in the background can wait for the migration.
        let is_awaited = is_once && migrating::is_step_of(&self.keys.source);
        Start {
            consumer: if is_once {
                Consumer::Once
            } else {
                Consumer::Follower
            },
            is_durable: self.must_resume,
            wants_prev: self.wants_prev,
            // Such rows must not get into a state.
            wants_incomplete_rows: self.wants_incomplete_rows && !reads_state,
            wants_state: self.policy.wants_state && after.is_none(),
            wants_barrier: is_once,
            during_migration: if reads_state && !is_awaited {
                DuringMigration::Wait
            } else {
                DuringMigration::Open
            },
            after,
        }
    }
}
