use crate::{
    Builder, Change, EventKind, Hub, Publisher, Revision, Selector, WatchOptions, Watcher,
};

/// The number of watchers that dispatching visits for a change of the key `k`.
fn visits(hub: &Hub) -> usize {
    let pipeline = hub.engine.pipeline();
    let mut visits = 0;
    let registry = pipeline.registry.read();
    registry.matching_one((b"k", EventKind::Put), &pipeline.hasher, |_| visits += 1);
    visits
}

fn is_wanted(hub: &Hub) -> bool {
    let pipeline = hub.engine.pipeline();
    pipeline.interest.wants(&pipeline.hasher, b"k")
}

fn publish(publisher: &mut Publisher, hub: &Hub, count: usize) {
    for _ in 0..count {
        publisher.publish(Change::put("k", "v")).unwrap();
        hub.engine.scheduler.dispatch_all();
    }
}

/// Watchers of the key `k`, with every kind of selector.
fn crowd(hub: &Hub) -> Vec<Watcher> {
    let watch = |nth| {
        let selector = match nth % 5 {
            0 => Selector::exact("k"),
            1 => Selector::prefix("k"),
            2 => Selector::range("a".to_owned()..format!("l{nth}")),
            3 => Selector::any([Selector::exact("a"), Selector::exact("k")]),
            _ => Selector::all(),
        };
        hub.watch_with(selector, WatchOptions::new().capacity(1))
    };
    (0..200).map(|nth| watch(nth).unwrap()).collect()
}

fn receive_all(watcher: &mut Watcher) -> Vec<Revision> {
    let events = std::iter::from_fn(|| watcher.try_recv().ok());
    events.map(|event| event.revision()).collect()
}

#[test]
fn isolated_dispatching_visits_no_stalled_watcher() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut crowd = crowd(&hub);
    publish(&mut publisher, &hub, 30);
    assert_eq!(visits(&hub), 0);
    assert!(!is_wanted(&hub));

    // Watchers come, go and catch up. The stalled ones stay out of sight.
    drop((hub.watch("k").unwrap(), crowd.split_off(150)));
    assert_eq!(receive_all(&mut crowd[0]), Vec::from_iter(1..=30));
    publish(&mut publisher, &hub, 1);
    assert_eq!((visits(&hub), crowd[0].len()), (1, 1));

    for watcher in &mut crowd[1..] {
        assert_eq!(receive_all(watcher), Vec::from_iter(1..=31));
    }
    assert_eq!(receive_all(&mut crowd[0]), [31]);
    publish(&mut publisher, &hub, 1);
    assert_eq!(visits(&hub), 150);
    assert!(crowd.iter().all(|watcher| watcher.len() == 1));
}

#[test]
fn isolated_other_stragglers_delay_no_parking() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let watch = |_| hub.watch_with("k", WatchOptions::new().capacity(1));
    let _crowd = Vec::from_iter((0..200).map(watch).map(Result::unwrap));
    for _ in 0..10 {
        publish(&mut publisher, &hub, 5);
        let options = WatchOptions::new().start_revision(1);
        let _resumed = hub.watch_with("z", options).unwrap();
        publisher.publish(Change::put("z", "v")).unwrap();
        hub.engine.scheduler.dispatch_all();
    }
    assert_eq!(visits(&hub), 0);
}

#[test]
fn clean_stalled_watchers_count_until_they_end() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let pipeline = hub.engine.pipeline();
    let keys = || pipeline.registry.read().keys();
    let mut crowd = crowd(&hub);
    publish(&mut publisher, &hub, 30);
    let live = hub.watch("k").unwrap();
    assert_eq!(keys(), 2);
    drop(live);
    assert_eq!(keys(), 2);

    crowd[3].drain();
    publish(&mut publisher, &hub, 1);
    assert_eq!(receive_all(&mut crowd[3]), Vec::from_iter(1..=30));
    assert!(crowd[3].recv().is_err());
    drop(crowd);
    assert_eq!(keys(), 0);
    assert!(!is_wanted(&hub));
}

#[test]
fn reliable_returning_watcher_gets_unwanted_events() {
    let builder = Builder::new().inline_dispatch(false);
    let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
    let mut crowd = crowd(&hub);
    publish(&mut publisher, &hub, 30);
    // This event is still in the ingress when the watcher goes live.
    publisher.publish(Change::put("k", "v")).unwrap();
    let mut received = receive_all(&mut crowd[0]);
    hub.engine.scheduler.dispatch_all();
    received.extend(receive_all(&mut crowd[0]));
    assert_eq!(received, Vec::from_iter(1..=31));
}

#[test]
fn isolated_one_step_parks_few_keys() {
    const KEYS: usize = 100;
    let (mut publisher, hub, _dispatcher) = Builder::new().queue_capacity(1).build().unwrap();
    let keys = (1..KEYS).map(|nth| nth.to_string()).chain(["k".into()]);
    let keys = Selector::any(keys.map(Selector::exact));
    let _crowd = Vec::from_iter((0..200).map(|_| hub.watch(&keys).unwrap()));
    for _ in 0..5_000 {
        let before = visits(&hub);
        publish(&mut publisher, &hub, 1);
        let parked_keys = (before - visits(&hub)) * KEYS;
        assert!(parked_keys < 5_000, "{parked_keys}");
    }
    assert_eq!(visits(&hub), 0);
}
