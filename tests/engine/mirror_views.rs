//! What readers of a mirror have beside its current state: past states, differences, changes to
//! wait for, decoded values, and its health.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, pending};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::Duration;
use std::{mem, thread};

use bytes::Bytes;
use futures::FutureExt;
use kvwatch::metrics::record_mirror;
use kvwatch::mirror::{
    Entry, Health, MirrorEnd, MirrorError, MirrorOptions, Snapshot, SnapshotRequest, Step, View,
    read_async,
};
use kvwatch::{Backoff, Builder, Change, EndReason, Mirror, Revision, Selector};
use kvwatch_tests::committed::Committed;
use kvwatch_tests::metrics::Metrics;
use kvwatch_tests::{HANG, LookingWaker, Rng, in_time, inline_engine, join_in_time, put};

fn transaction(rng: &mut Rng) -> Vec<Change> {
    let changes = (0..rng.next_below(4)).map(|_| {
        let key = format!("{}", rng.next_below(9));
        match rng.next_below(3) {
            0 => Change::delete(key),
            _ => Change::put(key, rng.next_below(3).to_string()),
        }
    });
    changes.collect()
}

#[test]
fn exact_past_states_are_those_of_the_store() {
    const KEPT: usize = 50;
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        // Some rounds have a lag, and others none.
        let history = if seed % 2 == 0 { 8 } else { 10_000 };
        let builder = Builder::new().history_events(history).queue_capacity(16);
        let (mut publisher, hub, _dispatcher) = inline_engine(builder);
        let store = Committed::new(Selector::all());
        let read = {
            let store = store.clone();
            move |_: SnapshotRequest| Ok::<_, String>(store.snapshot())
        };
        let options = MirrorOptions::new().past_views(KEPT);
        let (mirror, mut driver) =
            Mirror::watch_with(&hub, Selector::all(), options, read).unwrap();
        assert!(mirror.at(0).is_none());
        let (mut lags, mut known) = (0, 0);
        for _ in 0..300 {
            let changes = transaction(&mut rng);
            let _ = store.commit(&changes);
            publisher.publish_transaction(changes).unwrap();
            if rng.next_below(12) > 0 {
                continue;
            }
            loop {
                match driver.try_step().unwrap() {
                    Step::Idle => break,
                    Step::Lagged(_) => lags += 1,
                    _ => {}
                }
            }
            let last = store.revision();
            let views = (0..=last).filter_map(|revision| {
                let view = mirror.at(revision)?;
                assert_eq!(view.revision(), revision);
                store.assert_was(&view);
                Some(revision)
            });
            let views: Vec<Revision> = views.collect();
            assert_eq!(views.last(), Some(&last));
            let is_complete = views.len() as u64 == last - views[0] + 1;
            assert!(is_complete || lags > 0, "a state is missing without a lag");
            assert!(mirror.at(last + 1).is_none());
            known = known.max(views.len());
        }
        assert_eq!(lags > 0, seed % 2 == 0);
        assert!(known > KEPT, "transactions without a change cost no state");
    }
}

#[test]
fn exact_difference_is_what_another_map_finds() {
    let mut rng = Rng::new(7);
    let mut state = Snapshot::at(0);
    let mut views: Vec<View> = vec![View::default()];
    for revision in 1..=200 {
        state.apply(revision, &transaction(&mut rng));
        views.push(state.clone().into_view());
    }
    let map = |view: &View| -> BTreeMap<Bytes, Bytes> {
        let entries = view.iter();
        entries
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    };
    for _ in 0..2_000 {
        let old = &views[rng.next_below(201) as usize];
        let new = &views[rng.next_below(201) as usize];
        let (before, after) = (map(old), map(new));
        let keys: BTreeSet<&Bytes> = before.keys().chain(after.keys()).collect();
        let changed = keys
            .into_iter()
            .filter(|key| before.get(*key) != after.get(*key));
        let expected: Vec<_> = changed
            .map(|key| (key, before.get(key), after.get(key)))
            .collect();
        let found: Vec<_> = new
            .diff(old)
            .map(|it| (it.key, it.old.map(Entry::value), it.new.map(Entry::value)))
            .collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn wait_for_a_change_ends_with_a_change_of_the_selection_only() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
    let mut settle = || while driver.try_step().unwrap() != Step::Idle {};
    settle();
    let mut changed = mirror.wait_for_change_async(0);
    assert!((&mut changed).now_or_never().is_none());
    publisher.publish(put("other")).unwrap();
    settle();
    assert_eq!(
        mirror.view().unwrap().revision(),
        1,
        "the view has moved on"
    );
    assert!((&mut changed).now_or_never().is_none());
    publisher.publish(put("k")).unwrap();
    settle();
    assert_eq!(changed.now_or_never().unwrap().unwrap().revision(), 2);
    assert!(mirror.wait_for_change(2, Duration::ZERO).is_err());
    assert!(mirror.wait_for_change(1, Duration::ZERO).is_ok());
}

#[test]
fn value_is_decoded_once_for_a_thousand_readers_and_errors_are_in_its_place() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let read = |_: SnapshotRequest| {
        let mut snapshot = Snapshot::at(0);
        snapshot.extend([("1", "1"), ("2", "two"), ("3", "hidden")]);
        Ok::<_, String>(snapshot)
    };
    let decoded = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&decoded);
    let decode = move |_: &[u8], value: &[u8]| {
        count.fetch_add(1, Ordering::SeqCst);
        (value != b"hidden").then(|| str::from_utf8(value).expect("text").parse::<u64>())
    };
    let options = MirrorOptions::new();
    let (mirror, mut driver) =
        Mirror::watch_decoded(&hub, Selector::all(), options, read, decode).unwrap();
    let mut settle = || while driver.try_step().unwrap() != Step::Idle {};
    settle();
    publisher.publish(Change::put("3", "3")).unwrap();
    publisher.publish(Change::put("1", "hidden")).unwrap();
    settle();
    let readers: Vec<_> = (0..1_000)
        .map(|_| {
            let mirror = mirror.clone();
            move || {
                let view = mirror.view().unwrap();
                let value = |key| view.entry(key).map(|entry| entry.decoded().clone().ok());
                assert_eq!(
                    [value("1"), value("2"), value("3")],
                    [None, Some(None), Some(Some(3))]
                );
                assert_eq!(view.get("2").unwrap(), "two");
                assert_eq!(view.entry("3").unwrap().revision(), 1);
            }
        })
        .collect();
    thread::scope(|scope| {
        for some in readers.chunks(250) {
            scope.spawn(|| some.iter().for_each(|reader| reader()));
        }
    });
    assert_eq!(decoded.load(Ordering::SeqCst), 5);
}

#[test]
fn reads_that_fail_are_tried_again_and_seen_from_outside() {
    in_time(|| {
        for is_async in [false, true] {
            let (publisher, hub) = Builder::new().spawn().unwrap();
            let mut reads = 0;
            let read = move |_: SnapshotRequest| {
                reads += 1;
                if reads < 5 {
                    Err("the disk is gone")
                } else {
                    Ok(Snapshot::at(0))
                }
            };
            let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
            for expected in 1..=3 {
                driver.step().unwrap_err();
                match mirror.health() {
                    Health::Failing { reads, error } => {
                        assert_eq!(reads, expected);
                        assert!(error.ends_with("failed: the disk is gone"), "{error}");
                    }
                    other => panic!("{other:?}"),
                }
            }
            let backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(2));
            let driving = thread::spawn(move || {
                if is_async {
                    let mut delays = Vec::new();
                    let sleep = |delay| {
                        delays.push(delay);
                        std::future::ready(())
                    };
                    let run = driver.run_retrying_async(backoff, sleep);
                    let ended = futures::executor::block_on(run);
                    assert_eq!(delays, [Duration::from_millis(2)]);
                    ended
                } else {
                    driver.run_retrying(backoff)
                }
            });
            mirror.wait_for(0, HANG).unwrap();
            assert_eq!(mirror.health(), Health::Following);
            drop(publisher);
            assert_eq!(join_in_time(driving), Ok(EndReason::ShutDown));
            let end = MirrorEnd::Watch(EndReason::ShutDown);
            assert_eq!(mirror.health(), Health::Ended(end));
        }
    });
}

#[test]
fn reader_that_is_woken_by_the_first_read_finds_the_mirror_healthy() {
    let (_publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut reads = 0;
    let read = move |_: SnapshotRequest| {
        reads += 1;
        if reads == 1 {
            Err("the disk is gone")
        } else {
            Ok(Snapshot::at(0))
        }
    };
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    driver.step().unwrap_err();
    assert!(matches!(mirror.health(), Health::Failing { reads: 1, .. }));
    let reader = mirror.clone();
    let (woken, waker) = LookingWaker::pair(move || reader.health());
    let mut wait = pin!(mirror.wait_for_async(0));
    let polled = wait.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(polled.is_pending());
    driver.step().unwrap();
    assert_eq!(woken.take_seen(), Some(Health::Following));
}

#[test]
fn clean_close_and_shutdown_end_the_wait_for_the_next_read() {
    in_time(|| {
        for (is_async, is_closed) in [(false, false), (false, true), (true, false), (true, true)] {
            let (publisher, hub) = Builder::new().spawn().unwrap();
            let read = |_: SnapshotRequest| Err::<Snapshot, _>("the disk is gone");
            let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
            let closer = driver.closer();
            let forever = Backoff::new(HANG, HANG);
            let driving = thread::spawn(move || {
                if is_async {
                    let run = driver.run_retrying_async(forever, |_| std::future::pending::<()>());
                    futures::executor::block_on(run)
                } else {
                    driver.run_retrying(forever)
                }
            });
            while mirror.health() == Health::Loading {
                thread::yield_now();
            }
            let expected = if is_closed {
                closer.close();
                Ok(EndReason::Closed)
            } else {
                drop(publisher);
                // It is read once more.
                Err(MirrorError::Read("the disk is gone"))
            };
            assert_eq!(join_in_time(driving), expected);
        }
    });
}

#[test]
fn mirror_is_not_live_while_the_store_is_read_again() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut is_first = true;
    let read = read_async(move |_| {
        let answers = mem::replace(&mut is_first, false);
        async move {
            match answers {
                true => Ok::<_, String>(Snapshot::at(0)),
                false => pending().await,
            }
        }
    });
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    let is_live = || {
        let metrics = Metrics::of("test", || record_mirror(&mirror, "test"));
        metrics.gauge("kvwatch_mirror_live") == 1.0
    };
    driver.step().unwrap();
    assert!(is_live());
    publisher.lost(7).unwrap();
    assert!(matches!(driver.step(), Ok(Step::Lagged(_))));
    assert!(driver.step_async().now_or_never().is_none());
    assert_eq!((mirror.health(), is_live()), (Health::Resyncing, false));
}

#[test]
fn clean_run_ends_with_the_error_of_a_read_once_the_engine_has_ended() {
    in_time(|| {
        for is_async in [false, true] {
            let (publisher, hub) = Builder::new().spawn().unwrap();
            let read = |_: SnapshotRequest| Err::<Snapshot, _>("the store is closed");
            let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
            drop(publisher);
            let at_once = Backoff::new(Duration::ZERO, Duration::ZERO);
            let ended = if is_async {
                let run = driver.run_retrying_async(at_once, |_| std::future::ready(()));
                futures::executor::block_on(run)
            } else {
                driver.run_retrying(at_once)
            };
            assert_eq!(ended, Err(MirrorError::Read("the store is closed")));
        }
    });
}

/// The decoder panics in the middle of a transaction, and then in a read of the store.
#[test]
fn atomic_store_is_read_again_after_its_decoder_has_panicked() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let state = Arc::new(Mutex::new(Snapshot::at(0)));
    let read = {
        let state = Arc::clone(&state);
        move |_: SnapshotRequest| Ok::<_, String>(state.lock().unwrap().clone())
    };
    let panics = Arc::new(AtomicBool::new(false));
    let decode = {
        let panics = Arc::clone(&panics);
        move |key: &[u8], _: &[u8]| {
            assert!(key != b"c" || !panics.swap(false, Ordering::SeqCst));
            Some(())
        }
    };
    let options = MirrorOptions::new().past_views(9);
    let (mirror, mut driver) =
        Mirror::watch_decoded(&hub, Selector::all(), options, read, decode).unwrap();
    driver.step().unwrap();
    let mut step = |panics_now| {
        panics.store(panics_now, Ordering::SeqCst);
        catch_unwind(AssertUnwindSafe(|| driver.try_step().unwrap()))
    };
    let commit = |revision, changes: &[Change]| {
        state.lock().unwrap().apply(revision, changes);
        changes.to_vec()
    };
    let transactions = [
        (1, commit(1, &[put("a")])),
        (2, commit(2, &[put("b"), put("c")])),
        (3, commit(3, &[put("d")])),
    ];
    publisher.publish_transactions(transactions).unwrap();
    step(true).unwrap_err();
    assert_eq!(mirror.view().unwrap().revision(), 0);
    assert_eq!(step(false).unwrap(), Step::Resynced { revision: 3 });

    commit(9, &[put("e")]);
    publisher.lost(9).unwrap();
    assert!(matches!(step(false).unwrap(), Step::Lagged(_)));
    step(true).unwrap_err();
    assert_eq!(mirror.view().unwrap().revision(), 3);
    assert_eq!(step(false).unwrap(), Step::Resynced { revision: 9 });

    let sizes = (0..=9).map(|revision| mirror.at(revision).map(|view| view.len()));
    let sizes: Vec<_> = sizes
        .enumerate()
        .filter_map(|(at, len)| Some((at, len?)))
        .collect();
    assert_eq!(sizes, [(0, 0), (3, 4), (9, 5)], "no other state was whole");
}
