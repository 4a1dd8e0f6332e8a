//! Whole histories against a scripted etcd, and the single transitions that are easy to get wrong.

use kvwatch::Revision;
use kvwatch::source::Update;

use super::harness::{DEFAULT_CONFIG, Run};
use super::list::MAX_DIFFERENCE;
use super::upstream::Upstream;
use super::{Begin, Call, Config, Machine};
use crate::source::{Cursor, Divergence, SourceCache};
use crate::wire::etcdserverpb::WatchResponse;
use crate::wire::mvccpb::Event;

/// A source that keeps what the seed decides.
fn with_any_cache(seed: u64) -> Run {
    let cache = [SourceCache::Nothing, SourceCache::Keys, SourceCache::Values];
    let cache = cache[seed as usize % 3];
    let config = Config {
        cache,
        prev_values: cache == SourceCache::Values,
        ..DEFAULT_CONFIG
    };
    Run::with(config, seed)
}

#[test]
fn reliable_every_published_state_was_etcds_through_cuts_and_compactions() {
    let mut resyncs = 0;
    for seed in 0..3_000 {
        let mut run = with_any_cache(seed);
        for _ in 0..150 {
            match run.rng.u8(0..32) {
                0..=11 => run.write(),
                12 => run.disconnect(),
                13 => run.compact(),
                // A new leader.
                14 => run.upstream.term += 1,
                _ => run.step(),
            }
        }
        run.settle();
        assert_eq!(run.resets, [], "seed {seed}");
        if run.resyncs > 0 {
            let is_lag = run.difference.is_none();
            let is_unknown = run.machine.config.cache == SourceCache::Nothing;
            assert_eq!(is_lag, is_unknown, "seed {seed}");
        }
        resyncs += run.resyncs;
    }
    assert!(resyncs > 100, "{resyncs} compactions passed the cursor");
}

#[test]
fn reliable_a_restored_backup_is_detected_before_its_events_are_published() {
    for seed in 0..3_000 {
        let mut run = Run::after_twenty_writes(DEFAULT_CONFIG, seed);
        let backup = run.upstream.clone();
        // The last events that the source knows are not in the backup.
        run.upstream.write([("k/new", Some(1))]);
        if run.rng.bool() {
            // They have left no trace in the keys.
            run.upstream.write([("k/new", None)]);
        }
        run.settle();
        run.upstream = backup;
        run.disconnect();
        // The new history may be behind what was published, or have passed it, and leave the range alone.
        for value in 0..run.rng.u8(0..8) {
            let is_outside = run.rng.bool();
            let change = (!is_outside).then_some(("k/a", Some(100 + value)));
            run.upstream.write(change);
        }
        run.settle();
        assert_eq!(run.resets.len(), 1, "seed {seed}");
    }
}

#[test]
fn reliable_another_history_is_published_as_a_difference_where_it_is_later() {
    let mut healed = 0;
    for seed in 0..3_000 {
        let cache = [SourceCache::Keys, SourceCache::Values][seed as usize % 2];
        let config = Config {
            cache,
            resyncs: true,
            ..DEFAULT_CONFIG
        };
        let mut run = Run::after_twenty_writes(config, seed);
        let backup = run.upstream.clone();
        run.upstream.write([("k/a", Some(1))]);
        run.settle();
        run.upstream = backup;
        run.disconnect();
        // A restored backup may belong to a new cluster.
        run.upstream.cluster += run.rng.u64(0..2);
        let later = run.rng.u8(0..6);
        for value in 0..later {
            // Some have the revision and the key of what was published, and another value.
            run.upstream.write([("k/a", Some(100 + value))]);
        }
        run.settle();
        // Behind or at the published revision nothing can be published.
        assert_eq!(run.resets.len(), usize::from(later < 2), "seed {seed}");
        assert_eq!(run.resyncs, usize::from(later >= 2), "seed {seed}");
        healed += run.resyncs;
    }
    assert!(healed > 1_000, "{healed}");
}

#[test]
fn reliable_goes_on_after_values_that_are_too_large() {
    let mut lags = 0;
    for seed in 0..3_000 {
        let mut run = with_any_cache(seed);
        run.settle();
        run.has_limit = true;
        let mut left_out = Vec::new();
        for _ in 0..150 {
            match run.rng.u8(0..32) {
                0..=7 => run.write(),
                8 => run.disconnect(),
                9 => run.compact(),
                _ => run.step(),
            }
            left_out = run.machine.take_left_out().unwrap_or(left_out);
        }
        run.settle();
        assert_eq!(run.resets, [], "seed {seed}");
        left_out = run.machine.take_left_out().unwrap_or(left_out);
        // Without keys, the source does not know what is behind a compaction.
        if run.machine.config.cache != SourceCache::Nothing {
            assert_eq!(left_out, run.large_values(), "seed {seed}");
        }
        lags += run.resyncs;
    }
    assert!(lags > 1_000, "{lags} messages were too large");
}

/// A source that has published a put at revision 2 and stands at 3 by progress, without a connection.
fn away() -> Run {
    let mut run = Run::new(0);
    run.settle();
    run.upstream.write([("k/a", Some(1))]);
    run.upstream.write([]);
    run.settle();
    assert_eq!(run.machine.cursor(), 3);
    run.disconnect();
    run
}

#[test]
fn a_watch_is_resumed_at_the_last_event_and_does_not_publish_it_again() {
    let mut run = away();
    run.step();
    assert_eq!(run.machine.call(), Call::Open { start: 2 });
    run.upstream.write([("k/a", Some(2))]);
    run.settle();
    assert_eq!(
        (run.machine.cursor(), run.resets.len(), run.resyncs),
        (4, 0, 0)
    );
}

#[test]
fn a_repeated_revision_is_dropped_and_another_one_in_its_place_is_a_proof() {
    let mut run = away();
    run.settle();
    let repeated = run.upstream.events(2).to_vec();
    let response = |events| WatchResponse {
        events,
        ..WatchResponse::default()
    };
    run.machine.received(response(repeated.clone())).unwrap();
    assert!(run.machine.take_updates().is_empty());
    assert_eq!(run.machine.cursor(), 3);
    let mut other = repeated;
    other[0].kv.as_mut().unwrap().value = "other".into();
    run.machine.received(response(other)).unwrap();
    let revision = 2;
    assert!(run.machine.take_updates().is_empty());
    assert_eq!(
        run.machine.divergence,
        Some(Divergence::Rewritten { revision })
    );
}

#[test]
fn a_change_where_nothing_had_happened_is_a_proof() {
    let mut run = away();
    // The backup has the last event, and not what came after it.
    run.upstream = Upstream::new();
    run.upstream.write([("k/a", Some(1))]);
    run.upstream.write([("k/a", Some(2))]);
    run.upstream.write([("k/a", Some(3))]);
    run.settle();
    let revision = 3;
    assert_eq!(run.resets, [Divergence::Rewritten { revision }]);
}

#[test]
fn another_cluster_and_a_revision_that_went_back_are_proofs() {
    let mut run = away();
    run.upstream.cluster += 1;
    run.step();
    assert_eq!(run.resets, [Divergence::OtherCluster]);
    let mut run = away();
    run.upstream = Upstream::new();
    run.step();
    let (revision, published) = (1, 3);
    assert_eq!(
        run.resets,
        [Divergence::WentBack {
            revision,
            published
        }]
    );
}

#[test]
fn a_term_that_went_back_is_verified_and_no_proof() {
    let mut run = away();
    run.upstream.term -= 1;
    run.step();
    assert_eq!(
        run.machine.call(),
        Call::Verify {
            revision: 3,
            names: vec!["k/a".into()]
        }
    );
    run.step();
    // Nothing has happened there in the history that was published.
    assert_eq!(run.machine.call(), Call::Open { start: 3 });
    run.settle();
    assert_eq!(run.resets, []);
}

#[test]
fn resumable_a_backfill_begins_in_the_past_as_far_as_etcd_has_it() {
    for (compacted, start) in [(1, 11), (11, 11), (12, 16), (18, 19), (20, 20)] {
        let mut run = Run::new(0);
        run.machine = Machine::new(DEFAULT_CONFIG, Begin::Before(10));
        for value in 0..20 {
            run.upstream.write([("k/a", Some(value))]);
        }
        run.upstream.compact(compacted);
        while run.published.is_none() {
            run.step();
        }
        assert_eq!(
            run.published.as_ref().unwrap().0,
            start,
            "compacted at {compacted}"
        );
        run.settle();
        assert_eq!((run.resets.len(), run.resyncs), (0, 0));
    }
}

/// A machine that goes on where the earlier one was, for consumers who have everything up to `after`.
fn restart(run: &mut Run, after: Revision) {
    let position = run.machine.position().expect("it is live");
    let begin = Begin::Resume {
        earlier: Cursor { epoch: 1, position },
        lowest: after,
        highest: after,
    };
    run.machine = Machine::new(DEFAULT_CONFIG, begin);
    (run.watch, run.published) = (None, None);
}

#[test]
fn resumable_a_restart_goes_on_exactly_where_the_last_consumer_is() {
    for seed in 0..1_000 {
        let mut run = Run::after_twenty_writes(DEFAULT_CONFIG, seed);
        let now = run.machine.cursor();
        let after = run.rng.u64(now - 5..=now);
        restart(&mut run, after);
        for _ in 0..run.rng.u8(0..6) {
            run.write();
        }
        while run.published.is_none() {
            if run.rng.u8(..8) == 0 {
                run.disconnect();
            }
            run.step();
        }
        assert!(run.machine.epoch().is_some(), "seed {seed}");
        assert_eq!(run.published.as_ref().unwrap().0, after, "seed {seed}");
        run.settle();
        assert_eq!((run.resets.len(), run.resyncs), (0, 0), "seed {seed}");
    }
}

#[test]
fn resumable_a_history_that_is_not_proved_is_another_one() {
    type Change = fn(&mut Run);
    let changes: [(Change, bool); 6] = [
        (|_| {}, true),
        (|run| run.upstream.cluster += 1, false),
        // The cursor is compacted.
        (|run| run.upstream.compact(4), false),
        // What the consumer lacks is compacted, and the cursor is not.
        (|run| run.upstream.compact(3), true),
        (|run| run.upstream = Upstream::new(), false),
        // A restored backup that has passed the cursor.
        (
            |run| {
                run.upstream = Upstream::new();
                (0..5).for_each(|value| run.upstream.write([("k/a", Some(value))]));
            },
            false,
        ),
    ];
    for (nth, (change, is_resumed)) in changes.into_iter().enumerate() {
        let mut run = away();
        run.settle();
        restart(&mut run, 2);
        run.upstream.write([("k/b", Some(1))]);
        change(&mut run);
        run.settle();
        assert_eq!(run.machine.epoch().is_some(), is_resumed, "change {nth}");
        assert_eq!((run.resets.len(), run.resyncs), (0, 0), "change {nth}");
    }
    // What the backup lacks has left no trace in the keys, and it has another change instead.
    let mut run = away();
    run.settle();
    let backup = run.upstream.clone();
    run.upstream.write([("k/x", Some(1))]);
    run.upstream.write([("k/x", None)]);
    run.settle();
    restart(&mut run, 5);
    run.upstream = backup;
    run.upstream.write([("k/a", Some(9))]);
    (0..2).for_each(|_| run.upstream.write([]));
    run.settle();
    assert!(run.machine.epoch().is_none());
    // A consumer has seen more than the cursor proves, and than the cluster has; then only the former.
    for later in [0, 5] {
        let mut run = away();
        run.settle();
        restart(&mut run, 4);
        for _ in 0..later {
            run.write();
        }
        run.settle();
        assert!(run.machine.epoch().is_none());
    }
}

#[test]
fn only_the_anchor_compacted_loses_nothing() {
    let mut run = away();
    run.upstream.write([("k/b", Some(1))]);
    run.upstream.compact(3);
    run.settle();
    assert_eq!((run.resyncs, run.resets.len()), (0, 0));
    // The cursor is compacted too: the difference makes up for it.
    let mut run = away();
    run.upstream.write([("k/b", Some(1))]);
    run.upstream.write([("k/b", Some(2))]);
    run.upstream.compact(5);
    run.settle();
    assert_eq!((run.resyncs, run.resets.len()), (1, 0));
}

#[test]
fn a_compaction_that_passed_nothing_unseen_is_no_lag() {
    let mut run = away();
    run.anchor_timeout_eighths = 0;
    run.settle();
    run.disconnect();
    // Outside of the range.
    run.upstream.write([]);
    run.upstream.compact(4);
    run.upstream.write([("k/b", Some(1))]);
    run.settle();
    assert_eq!((run.difference, run.resets.len()), (Some(0), 0));
    // The last event was a delete, with a put beside it or alone, and is compacted.
    for beside in [None, Some(("k/c", Some(1)))] {
        let mut run = away();
        run.anchor_timeout_eighths = 0;
        run.upstream
            .write([("k/a", None)].into_iter().chain(beside));
        run.settle();
        run.disconnect();
        run.upstream.write([("k/b", Some(1))]);
        run.upstream.write([("k/b", Some(2))]);
        run.upstream.compact(4);
        run.upstream.forget_deletes();
        run.settle();
        assert_eq!((run.resyncs, run.resets.len()), (0, 0), "{beside:?}");
    }
}

#[test]
fn a_difference_that_would_be_too_large_is_a_lag() {
    for (changes, is_lost) in [(MAX_DIFFERENCE, false), (MAX_DIFFERENCE + 1, true)] {
        let mut run = away();
        let keys: Vec<String> = (1..changes).map(|key| format!("k/{key}")).collect();
        let puts = keys.iter().map(|key| (&key[..], Some(1)));
        run.upstream.write(puts.chain([("k/a", None)]));
        run.upstream.write([]);
        run.upstream.compact(5);
        while run.resyncs == 0 {
            run.step();
        }
        run.settle();
        assert_eq!(run.difference, (!is_lost).then_some(changes));
        assert_eq!((run.resyncs, run.machine.cursor()), (1, 5));
    }
}

#[test]
fn atomic_a_revision_cut_between_fragments_is_published_whole_or_not_at_all() {
    let mut run = away();
    run.settle();
    let keys = ["k/a", "k/b", "k/c"].map(|key| (key, Some(9)));
    run.upstream.write(keys);
    let part = |events: &[Event], fragment| WatchResponse {
        events: events.to_vec(),
        fragment,
        ..WatchResponse::default()
    };
    let events = run.upstream.events(4).to_vec();
    run.machine.received(part(&events[..2], true)).unwrap();
    assert!(run.machine.take_updates().is_empty());
    run.disconnect();
    run.settle();
    assert_eq!((run.machine.cursor(), run.resets.len()), (4, 0));
    run.upstream.write(keys);
    let events = run.upstream.events(5).to_vec();
    run.machine.received(part(&events[..2], true)).unwrap();
    run.machine.received(part(&events[2..], false)).unwrap();
    let [Update::Transactions(all)] = &run.machine.take_updates()[..] else {
        panic!("not one update");
    };
    assert!(matches!(&all[..], [(5, changes)] if changes.len() == 3));
}
