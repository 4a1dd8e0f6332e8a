use std::task::{Context, Poll, Waker};

use crate::{
    Builder, Change, Filter, Hub, Publisher, Revision, Selector, TryRecvError, WatchOptions,
};

const EVENTS: Revision = 16 * 1024;

fn publish(publisher: &mut Publisher, hub: &Hub, changes: Vec<Change>, batch: usize) {
    for batch in changes.chunks(batch) {
        let revisions = publisher.revision() + 1..;
        let transactions = revisions.zip(batch.iter().map(|change| [change.clone()]));
        publisher.publish_transactions(transactions).unwrap();
        hub.engine.scheduler.dispatch_all();
    }
}

/// Counts the polls until a watcher has the last event, which is its only one. Each poll does a bounded amount of work.
fn polls_of_last_resume(selector: &Selector, batch: usize, resumes: usize) -> usize {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let others = (1..EVENTS).map(|nth| Change::put(format!("{}/{nth}", nth % 7), "v"));
    let changes = others.chain([Change::put("3/own", "v")]).collect();
    publish(&mut publisher, &hub, changes, batch);
    let resume = |_| {
        let options = WatchOptions::new().start_revision(1);
        let mut watcher = hub.watch_with(selector, options).unwrap();
        let mut polls = 1;
        loop {
            if let Poll::Ready(event) = watcher.poll_recv(&mut Context::from_waker(Waker::noop())) {
                assert_eq!(event.unwrap().revision(), EVENTS);
                return polls;
            }
            polls += 1;
        }
    };
    Vec::from_iter((0..resumes).map(resume))[resumes - 1]
}

#[test]
fn crowd_resumes_without_scanning_the_history() {
    let union = Selector::any([Selector::prefix("3/o"), Selector::range("4/a".."4/b")]);
    for selector in [Selector::prefix("3/o"), union] {
        for batch in [1, 256] {
            let first = polls_of_last_resume(&selector, batch, 1);
            let later = polls_of_last_resume(&selector, batch, 20);
            assert!(
                later * 10 < first,
                "{selector:?}, {batch}: {first}, {later}"
            );
        }
    }
}

#[test]
fn small_union_resumes_like_one_key() {
    let union = Selector::any(["3/own", "4/own", "5/own"].map(Selector::exact));
    let one_key = polls_of_last_resume(&Selector::exact("3/own"), 256, 2);
    assert!(polls_of_last_resume(&union, 256, 2) <= 3 * one_key);
}

/// The history is indexed, evicted and indexed again, with segments of many sizes.
#[test]
fn reliable_indexes_find_what_a_scan_finds() {
    let mut random = fastrand::Rng::with_seed(1);
    let (mut publisher, hub, _dispatcher) = Builder::new().history_events(5_000).build().unwrap();
    let key = |random: &mut fastrand::Rng| format!("{:03}", random.u32(..1_000));
    let mut published = Vec::new();
    for batch in [1, 256, 3, 40, 256, 1] {
        let changes = Vec::from_iter((0..2_500).map(|nth| match nth % 3 {
            0 => Change::delete(key(&mut random)),
            _ => Change::put(
                key(&mut random),
                vec![0; 20_000 * usize::from(nth % 10 == 1)],
            ),
        }));
        published.extend(changes.clone());
        publish(&mut publisher, &hub, changes, batch);
        let floor = hub.engine.pipeline().history.read().floor();
        for _ in 0..100 {
            let selector = Selector::any((0..random.usize(1..4)).map(|_| match random.u8(..8) {
                0 => Selector::from_key(key(&mut random)),
                1..4 => Selector::prefix(&key(&mut random)[..2]),
                _ => Selector::exact(key(&mut random)),
            }));
            let filter = [Filter::All, Filter::Puts, Filter::Deletes][random.usize(..3)];
            let start = random.u64(floor..=publisher.revision());
            let expected = (start..=publisher.revision()).filter(|revision| {
                let change = &published[*revision as usize - 1];
                filter.passes(change.kind()) && selector.matches(change.key())
            });
            let options = WatchOptions::new().start_revision(start).filter(filter);
            let mut watcher = hub.watch_with(&selector, options).unwrap();
            let received = std::iter::from_fn(|| watcher.try_recv().ok());
            assert!(
                received.map(|event| event.revision()).eq(expected),
                "{selector:?}"
            );
        }
    }
}

#[test]
fn repeated_lag_never_ends_within_a_resync() {
    let builder = Builder::new().history_events(4).queue_capacity(1);
    let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let puts = |count| vec![Change::put("k", "v"); count];
    let mut receive = || match watcher.try_recv() {
        Ok(event) => Ok(event.revision()),
        Err(TryRecvError::Lagged(lag)) => Err(lag.first..=lag.last),
        Err(other) => panic!("{other}"),
    };
    publish(&mut publisher, &hub, puts(10), 1);
    publisher.resync(30, puts(1)).unwrap();
    hub.engine.scheduler.dispatch_all();
    assert_eq!([receive(), receive()], [Ok(1), Err(2..=7)]);
    // These evict 8 and 9. The lead of four revisions would end at 13, within the gap of the resync.
    publish(&mut publisher, &hub, puts(2), 1);
    assert_eq!([receive(), receive()], [Err(8..=30), Ok(31)]);
}
