use super::*;

const TAIL: Policy = Policy {
    wants_state: false,
    resets_at_start: false,
    end: End::Never,
};
const STATE: Policy = Policy {
    wants_state: true,
    ..TAIL
};
const LOCAL: Hub = Hub {
    is_remote: false,
    why_removed: "removed",
    why_diverged: "diverged",
    has_other_keys: false,
    lacks_begun: false,
    unused_log: None,
};
const REMOTE: Hub = Hub {
    is_remote: true,
    ..LOCAL
};
const PRESENT: Revision = 9;
const NO_ERROR: Option<&str> = None;

fn at(revision: Revision) -> Bookmark {
    Bookmark { epoch: 1, revision }
}

/// Returns a machine that was stored at revision 5, and its first step.
fn resume(policy: Policy, unfinished: Option<Unfinished>, hub: Hub) -> (Machine, Step) {
    let bookmark = at(5);
    let mut machine = Machine::new(
        policy,
        Some(Mark {
            bookmark,
            unfinished,
        }),
        None,
        PRESENT,
    );
    let step = machine.enter(hub);
    (machine, step)
}

fn reset(after: Option<Bookmark>, reason: &str) -> Step {
    let reset = Some(reason.to_owned());
    Step::Watch { after, reset }
}

#[test]
fn first_start_follows_the_policy() {
    let run = Policy {
        resets_at_start: true,
        ..TAIL
    };
    let steps =
        [TAIL, run, STATE].map(|policy| Machine::new(policy, None, None, PRESENT).enter(LOCAL));
    assert_eq!(
        steps,
        [
            watch(None),
            reset(None, AT_START),
            Step::PassState(AT_START.to_owned())
        ]
    );
}

#[test]
fn usable_position_needs_no_state() {
    let begun = Some(Unfinished::Changes(at(7)));
    for unfinished in [None, begun] {
        assert_eq!(resume(STATE, unfinished, LOCAL).1, watch(Some(at(5))));
    }
}

#[test]
fn undone_changes_give_a_reset() {
    let restored = Hub {
        lacks_begun: true,
        ..LOCAL
    };
    let (_, step) = resume(TAIL, Some(Unfinished::Changes(at(7))), restored);
    assert_eq!(step, reset(None, &missing("diverged")));
}

#[test]
fn other_keys_keep_the_unread_changes() {
    let narrowed = Hub {
        has_other_keys: true,
        ..LOCAL
    };
    let reason = "the source has other keys now";
    assert_eq!(resume(TAIL, None, narrowed).1, reset(Some(at(5)), reason));
    assert_eq!(
        resume(STATE, None, narrowed).1,
        Step::PassState(reason.to_owned())
    );
}

#[test]
fn begun_changes_stay_until_they_are_passed() {
    let (mut machine, _) = resume(TAIL, None, LOCAL);
    let begun = Some(Unfinished::Changes(at(8)));
    assert_eq!(machine.begin_changes(at(8)).unwrap().unfinished, begun);
    assert_eq!(machine.begin_changes(at(7)), None);
    assert_eq!(machine.advance(at(7)).unfinished, begun);
    assert_eq!(machine.advance(at(8)).unfinished, None);
}

#[test]
fn postponed_state_stays_in_each_mark() {
    let (mut machine, step) = resume(STATE, Some(Unfinished::State), LOCAL);
    let Step::CheckState(reason) = step else {
        panic!("{step:?}");
    };
    assert_eq!(machine.postpone(reason.clone(), false), watch(Some(at(5))));
    assert_eq!(machine.advance(at(6)).unfinished, Some(Unfinished::State));
    assert_eq!(machine.pending(false), None);
    assert_eq!(machine.pending(true), Some(Step::PassState(reason)));
    machine.begin_state(at(7));
    assert_eq!(machine.passed_state(at(7)).0.unfinished, None);
}

#[test]
fn remote_source_is_asked_again_after_progress() {
    let (mut machine, _) = resume(TAIL, None, REMOTE);
    assert_eq!(
        machine.lagged(LagReason::Removed),
        Step::PassReset(missing("removed"))
    );
    machine.advance(at(6));
    assert_eq!(machine.lagged(LagReason::Removed), Step::NextHub);
    machine.enter(REMOTE);
    assert_ne!(machine.lagged(LagReason::Removed), Step::NextHub);
}

#[test]
fn dropped_lines_keep_their_reset_due() {
    let (mut machine, _) = resume(TAIL, None, LOCAL);
    assert_eq!(
        machine.dropped("full", at(8)).1,
        reset(None, &missing("full"))
    );
    assert_eq!(
        machine.enter(LOCAL),
        reset(Some(at(8)), &missing("the last reset was not handled"))
    );
}

#[test]
fn once_ends_at_the_present() {
    let once = Policy {
        end: End::Backlog,
        ..TAIL
    };
    let (mut machine, _) = resume(once, None, LOCAL);
    assert_eq!(machine.pending(false), None);
    machine.advance(at(PRESENT));
    assert_eq!(machine.pending(false), Some(Step::Done));
}

#[test]
fn silence_never_counts_as_caught_up() {
    let machine = |end| resume(Policy { end, ..STATE }, None, REMOTE).0;
    assert_eq!(machine(End::Never).silent(5, NO_ERROR), Step::Receive);
    assert!(matches!(
        machine(End::Backlog).silent(5, NO_ERROR),
        Step::GiveUp(_)
    ));
    assert!(matches!(
        machine(End::Backlog).silent(5, Some("down")),
        Step::Fail(_)
    ));
    let mut run = machine(End::CaughtUp);
    assert!(matches!(run.silent(5, NO_ERROR), Step::PassState(_)));
    run.passed_state(at(6));
    assert_eq!(run.pending(false), Some(Step::Done));
}
