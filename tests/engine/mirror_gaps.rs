//! Mirrors of a store whose state jumps.

use std::cell::Cell;
use std::future::{Future, pending};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use kvwatch::mirror::{
    MirrorDriver, MirrorEnd, MirrorError, MirrorWaitError, Snapshot, SnapshotReader,
    SnapshotRequest, Step, read_async,
};
use kvwatch::{Backoff, Builder, Change, EndReason, Mirror, Revision, Selector};
use kvwatch_tests::shared::{count_polls, poll_once};
use kvwatch_tests::{CountingWaker, HANG, inline_engine, lost, put};

/// Steps until there is nothing to do. Returns the steps.
fn settle<R: SnapshotReader<Error = String>>(driver: &mut MirrorDriver<R>) -> Vec<Step> {
    let steps = std::iter::from_fn(|| match driver.try_step().expect("it runs") {
        Step::Idle => None,
        step => Some(step),
    });
    steps.collect()
}

fn is_reached(mirror: &Mirror, revision: Revision) -> bool {
    mirror.wait_for(revision, Duration::ZERO).is_ok()
}

#[test]
fn atomic_a_mirror_shows_a_jump_in_one_step_and_nothing_within_it() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let reads = Rc::new(Cell::new(0));
    let reader = |reads: &Rc<Cell<u32>>| {
        let reads = Rc::clone(reads);
        move |_: SnapshotRequest| {
            reads.set(reads.get() + 1);
            Ok::<_, String>(Snapshot::at(0))
        }
    };
    let (matching, mut driver) = Mirror::watch(&hub, "k", reader(&reads)).unwrap();
    let (other, mut other_driver) = Mirror::watch(&hub, "other", reader(&reads)).unwrap();
    publisher.publish(put("k")).unwrap();
    settle(&mut driver);
    settle(&mut other_driver);
    publisher.resync(9, [Change::delete("k")]).unwrap();

    assert_eq!(driver.try_step(), Ok(Step::Lagged(lost(2, 8, true))));
    assert!(
        !is_reached(&matching, 5),
        "no state within the jump is known"
    );
    assert_eq!(matching.view().unwrap().revision(), 1);
    assert_eq!(
        driver.try_step(),
        Ok(Step::Applied {
            events: 1,
            revision: 9
        })
    );
    let view = matching.wait_for(9, Duration::ZERO).unwrap();
    assert_eq!((view.len(), view.bookmark().epoch), (0, hub.epoch()));

    assert_eq!(settle(&mut other_driver), [Step::Lagged(lost(2, 8, true))]);
    assert!(is_reached(&other, 9));
    assert_eq!(reads.get(), 2, "each has read the store once, at its start");
}

/// While the store was read, it went on, and the watcher has fallen far behind.
#[test]
fn isolated_poll_reads_one_step_of_what_the_state_has() {
    const STEPS: u64 = 100;
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().queue_capacity(1));
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(STEPS));
    let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    for revision in 1..=STEPS + 1 {
        let changes = (0..256).map(|_| Change::put("k", ""));
        publisher
            .publish_transactions([(revision, changes)])
            .unwrap();
    }
    assert_eq!(driver.step(), Ok(Step::Loaded { revision: STEPS }));
    let (step, polls) = count_polls(|cx| pin!(driver.step_async()).poll(cx));
    let revision = STEPS + 1;
    let events = 256;
    assert_eq!(step, Ok(Step::Applied { events, revision }));
    assert!(polls as u64 > STEPS / 8, "{polls} polls");
}

/// Prints the time that it takes.
#[test]
fn isolated_a_jump_makes_none_of_a_hundred_thousand_mirrors_read_the_store() {
    const MIRRORS: usize = 100_000;
    const CHANGES: usize = 1_000;
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let reads = Rc::new(Cell::new(0));
    let mut mirrors: Vec<_> = (0..MIRRORS)
        .map(|number| {
            let reads = Rc::clone(&reads);
            let read = move |_: SnapshotRequest| {
                reads.set(reads.get() + 1);
                let mut snapshot = Snapshot::at(0);
                snapshot.extend((0..10).map(|key| (format!("{number}/{key}"), "before")));
                Ok::<_, String>(snapshot)
            };
            let prefix = Selector::prefix(format!("{number}/"));
            Mirror::watch(&hub, prefix, read).unwrap()
        })
        .collect();
    mirrors
        .iter_mut()
        .for_each(|(_, driver)| drop(settle(driver)));
    assert_eq!(reads.get(), MIRRORS);

    let start = Instant::now();
    let changed = |number: usize| number.is_multiple_of(MIRRORS / CHANGES);
    let changes = (0..MIRRORS).filter(|number| changed(*number));
    let changes = changes.map(|number| Change::put(format!("{number}/0"), "after"));
    publisher.resync(50, changes).unwrap();
    mirrors
        .iter_mut()
        .for_each(|(_, driver)| drop(settle(driver)));
    println!(
        "{MIRRORS} mirrors have passed a jump of {CHANGES} changes in {:?}",
        start.elapsed()
    );
    assert_eq!(reads.get(), MIRRORS, "no mirror has read the store again");
    for (number, (mirror, _)) in mirrors.iter().enumerate() {
        let view = mirror.view().unwrap();
        let value = if changed(number) { "after" } else { "before" };
        assert_eq!((view.revision(), view.len()), (50, 10));
        assert_eq!(view.get(format!("{number}/0")).unwrap(), value);
    }
}

/// A backup is restored while a mirror has to read the store, because it has lagged.
#[test]
fn clean_mirror_that_has_to_read_the_store_ends_when_it_is_put_back_to_another_state() {
    // The backup is at a revision that would do for the lag, or older than what readers see.
    for restored in [50, 0] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().start_revision(1));
        let store = Rc::new(Cell::new(1));
        let reading = Rc::clone(&store);
        let read = move |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(reading.get()));
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        settle(&mut driver);
        publisher.lost(9).unwrap();
        publisher.reset(HANG).unwrap();
        store.set(restored);

        assert_eq!(driver.step(), Ok(Step::Lagged(lost(2, 9, false))));
        let reason = EndReason::SourceReset;
        assert_eq!(driver.step(), Err(MirrorError::Ended(reason)));
        assert!(mirror.view().is_none());
        let end = MirrorEnd::Watch(reason);
        let closed = MirrorWaitError::Closed {
            wanted: 9,
            applied: Some(1),
            end,
        };
        assert_eq!(mirror.wait_for(9, HANG).unwrap_err(), closed);
    }
}

#[test]
fn clean_task_that_reads_the_store_or_waits_to_read_it_again_is_woken_by_a_reset() {
    for fails in [false, true] {
        let (publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let read = read_async(|_| async move {
            match fails {
                true => Err("the store is busy"),
                false => pending().await,
            }
        });
        let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        let mut running = pin!(driver.run_retrying_async(Backoff::default(), |_| pending::<()>()));
        let (woken, waker) = CountingWaker::pair();
        assert!(poll_once(running.as_mut(), &waker).is_pending());
        assert_eq!(woken.calls(), 0);
        publisher.reset(HANG).unwrap();
        assert!(woken.calls() > 0, "fails: {fails}");
        let ended = Err(MirrorError::Ended(EndReason::SourceReset));
        assert_eq!(poll_once(running, &waker), Poll::Ready(ended));
    }
}
