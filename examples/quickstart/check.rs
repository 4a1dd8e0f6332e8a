//! Checks that a watcher received what the store has.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvwatch::{Change, Event};

use super::following::Followed;

/// What a watcher received, and the first problem with it.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) name: &'static str,
    pub(crate) followed: Followed,
    pub(crate) problem: Option<String>,
}

pub(crate) type State = BTreeMap<Bytes, Bytes>;

fn apply(state: &mut State, change: &Change) {
    match change.value() {
        Some(value) => state.insert(change.key().clone(), value.clone()),
        None => state.remove(change.key()),
    };
}

/// Compares the events one by one with the store's log, and the state after them with the store's files.
pub(crate) fn check(
    name: &'static str,
    followed: Followed,
    log: &[Event],
    files: &State,
) -> Outcome {
    Outcome {
        name,
        problem: problem(&followed, log, files),
        followed,
    }
}

fn problem(followed: &Followed, log: &[Event], files: &State) -> Option<String> {
    let Followed {
        selector,
        start,
        events,
        lags,
    } = followed;
    if let Some(lagged) = lags.first() {
        return Some(format!("it lagged: {lagged}"));
    }
    let mut state = State::new();
    let mut expected = Vec::new();
    for logged in log.iter().filter(|event| selector.matches(event.key())) {
        if logged.revision() < *start {
            apply(&mut state, &logged.to_change());
        } else {
            expected.push(logged);
        }
    }
    for (number, event) in events.iter().enumerate() {
        let parts = |event: &Event| (event.revision(), event.key_bytes(), event.value_bytes());
        if expected
            .get(number)
            .is_none_or(|logged| parts(logged) != parts(event))
        {
            let logged = expected.get(number);
            return Some(format!("it received {event:?} instead of {logged:?}"));
        }
        apply(&mut state, &event.to_change());
    }
    if let Some(missing) = expected.get(events.len()) {
        return Some(format!("it never received {missing:?}"));
    }
    let mut all = files.clone();
    all.retain(|key, _| selector.matches(key));
    (state != all).then(|| "its state differs from the store's".to_owned())
}
