//! The state of some keys and then their changes, while the store is written.

use std::sync::{Arc, Mutex};

use kvwatch::mirror::MirrorDriver;
use kvwatch::mirror::{
    Snapshot, SnapshotReader, SnapshotRequest, StateEvent, StateWatcher, Step, View,
    WatchStateError,
};
use kvwatch::{
    Builder, Change, EndReason, Event, Hub, Mirror, RecvError, Revision, Selector, TryRecvError,
    WatchError,
};
use kvwatch_tests::committed::Committed;
use kvwatch_tests::mirrors::MirrorRuntime;
use kvwatch_tests::runtimes::Publish;
use kvwatch_tests::shared::{count_polls, running};
use kvwatch_tests::{Rng, in_runtimes, inline_engine, put, scaled};

in_runtimes!([exact_state_is_followed_by_each_later_change] blocking = Blocking);
in_runtimes!([exact_state_is_followed_by_each_later_change] tokio_multi = TokioMulti);
in_runtimes!([exact_state_is_followed_by_each_later_change] async_std = AsyncStd);

const WRITES: Revision = 1_000_000;

/// Watches again and again, each time for some events, until the store has ended.
async fn follow<Rt: MirrorRuntime>(mirror: Mirror, store: Committed, mut rng: Rng) -> u64 {
    let mut states = 0;
    loop {
        let mut events = match mirror.watch_state(Selector::all()) {
            Ok(events) => events,
            Err(WatchStateError::Watch(WatchError::Closed(_))) => return states,
            Err(error) => panic!("{error}"),
        };
        let mut last = None;
        for _ in 0..rng.next_below(5_000) {
            match Rt::state_event(&mut events).await {
                Ok(StateEvent::State(view)) => {
                    store.assert_was(&view);
                    assert!(last < Some(view.revision()), "it went back");
                    last = Some(view.revision());
                    states += 1;
                }
                Ok(StateEvent::Change(event)) => {
                    let before = last.replace(event.revision());
                    assert_eq!(before, Some(event.revision() - 1));
                }
                Err(error) => {
                    assert_eq!(error, RecvError::Closed(EndReason::ShutDown));
                    assert_eq!(last, Some(scaled(WRITES)));
                    break;
                }
            }
        }
    }
}

async fn exact_state_is_followed_by_each_later_change<Rt: MirrorRuntime>() {
    // Too short for slow watchers: they get the state anew.
    let builder = Builder::new().queue_capacity(64).history_events(2_000);
    let (mut publisher, hub) = running::<Rt>(builder);
    let store = Committed::new(Selector::all());
    // The mirror trusts the store's numbers from its first publish on.
    let first = vec![(store.commit(&[]), Vec::new())];
    publisher.publish_transactions(first).await.unwrap();
    let read = {
        let store = store.clone();
        move |_: SnapshotRequest| Ok::<_, String>(store.snapshot())
    };
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    let driving = Rt::spawn(async move { Rt::run(&mut driver).await });
    let followers: Vec<_> = (0..4)
        .map(|seed| Rt::spawn(follow::<Rt>(mirror.clone(), store.clone(), Rng::new(seed))))
        .collect();
    let mut rng = Rng::new(99);
    for revision in 2..=scaled(WRITES) {
        let key = format!("{}", rng.next_below(50));
        let change = match rng.next_below(4) {
            0 => Change::delete(key),
            _ => Change::put(key, revision.to_string()),
        };
        assert_eq!(store.commit(std::slice::from_ref(&change)), revision);
        let numbered = vec![(revision, vec![change])];
        publisher.publish_transactions(numbered).await.unwrap();
    }
    drop(publisher);
    for follower in followers {
        assert!(follower.await > 0);
    }
    assert_eq!(driving.await, Ok(EndReason::ShutDown));
}

/// A store whose revisions jump.
#[derive(Clone, Default)]
struct Store(Arc<Mutex<Option<Snapshot>>>);

impl Store {
    fn apply(&self, revision: Revision, changes: &[Change]) {
        let mut state = self.0.lock().unwrap();
        let state = state.get_or_insert_with(|| Snapshot::at(0));
        state.apply(revision, changes);
    }

    fn mirror(&self, hub: &Hub, selector: Selector) -> (Mirror, MirrorDriver<impl Reader + use<>>) {
        let store = self.clone();
        let read = move |_: SnapshotRequest| store.0.lock().unwrap().clone().ok_or("it is empty");
        Mirror::watch(hub, selector, read).unwrap()
    }
}

trait Reader: SnapshotReader<Error = &'static str> {}
impl<R: SnapshotReader<Error = &'static str>> Reader for R {}

fn settle(driver: &mut MirrorDriver<impl Reader>) {
    while driver.try_step().unwrap() != Step::Idle {}
}

fn keys(view: &View) -> Vec<&[u8]> {
    view.iter().map(|(key, _)| &key[..]).collect()
}

fn state(events: &mut StateWatcher) -> View {
    match events.try_recv() {
        Ok(StateEvent::State(view)) => view,
        other => panic!("{other:?}"),
    }
}

fn change(events: &mut StateWatcher) -> Event {
    match events.try_recv() {
        Ok(StateEvent::Change(event)) => event,
        other => panic!("{other:?}"),
    }
}

#[test]
fn exact_jump_is_healed_by_its_difference_and_lost_revisions_by_a_new_state() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let store = Store::default();
    let (mirror, mut driver) = store.mirror(&hub, Selector::all());
    let changes = [put("k"), put("a/1"), put("a/2")];
    store.apply(1, &changes);
    publisher.publish_transaction(changes).unwrap();
    let mut events = mirror.watch_state(Selector::prefix("a/")).unwrap();
    assert_eq!(events.try_recv().unwrap_err(), TryRecvError::Empty);
    settle(&mut driver);
    let mut view = state(&mut events);
    assert_eq!(
        (keys(&view), view.revision()),
        (vec![&b"a/1"[..], b"a/2"], 1)
    );

    publisher.resync(9, [Change::delete("a/1")]).unwrap();
    store.apply(9, &[Change::delete("a/1")]);
    view.apply(change(&mut events).as_ref());
    assert_eq!((keys(&view), view.revision()), (vec![&b"a/2"[..]], 9));

    store.apply(12, &[Change::delete("a/2")]);
    publisher.lost(12).unwrap();
    store.apply(13, &[put("a/3")]);
    publisher.publish(put("a/3")).unwrap();
    assert_eq!(events.try_recv().unwrap_err(), TryRecvError::Empty);
    settle(&mut driver);
    let view = state(&mut events);
    assert_eq!((keys(&view), view.revision()), (vec![&b"a/3"[..]], 13));
    publisher.publish(put("a/4")).unwrap();
    assert_eq!(change(&mut events).revision(), 14);

    // Without a driver there is no new state.
    publisher.lost(20).unwrap();
    drop(driver);
    let closed = RecvError::Closed(EndReason::Closed);
    assert_eq!(events.recv().unwrap_err(), closed);
}

#[test]
fn watch_beyond_the_keys_of_a_mirror_is_refused() {
    let (_publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mirrored = Selector::any([Selector::prefix("a/"), Selector::exact("k")]);
    let (mirror, _driver) = Store::default().mirror(&hub, mirrored);
    for wanted in [Selector::all(), Selector::prefix("a"), Selector::exact("b")] {
        let refused = mirror.watch_state(wanted).unwrap_err();
        assert!(matches!(refused, WatchStateError::NotMirrored { .. }));
        let message = refused.to_string();
        assert!(
            message.starts_with("the mirror holds the keys of any("),
            "{message}"
        );
    }
    assert!(mirror.watch_state("k").is_ok());
}

#[test]
fn isolated_poll_lets_other_tasks_run_while_the_state_has_each_event() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let store = Store::default();
    let (mirror, mut driver) = store.mirror(&hub, Selector::all());
    let mut events = mirror.watch_state(Selector::all()).unwrap();
    let changes = vec![put("k"); 10_000];
    store.apply(1, &changes);
    publisher.publish_transaction(changes).unwrap();
    settle(&mut driver);
    assert_eq!(state(&mut events).revision(), 1);
    publisher.publish(put("k")).unwrap();
    let (received, polls) = count_polls(|cx| events.poll_recv(cx));
    assert!(matches!(received.unwrap(), StateEvent::Change(event) if event.revision() == 2));
    assert!(polls > 5, "{polls} polls");
}

#[test]
fn applied_view_resumes_before_its_last_transaction() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let store = Store::default();
    store.apply(0, &[]);
    let (mirror, mut driver) = store.mirror(&hub, Selector::all());
    let mut events = mirror.watch_state(Selector::all()).unwrap();
    settle(&mut driver);
    let mut view = state(&mut events);
    publisher.publish(put("a")).unwrap();
    let orders = [put("order/1"), put("order/2"), put("order/3")];
    publisher.publish_transaction(orders).unwrap();
    for (revision, bookmarked) in [(1, 0), (2, 1), (2, 1)] {
        view.apply(change(&mut events).as_ref());
        assert_eq!(view.revision(), revision);
        assert_eq!(view.bookmark().revision, bookmarked);
    }
    let after = kvwatch::WatchOptions::new().after(view.bookmark());
    let mut resumed = hub.watch_with(Selector::all(), after).unwrap();
    assert_eq!(resumed.try_iter().count(), 3);
    settle(&mut driver);
    assert_eq!(mirror.view().unwrap().bookmark(), hub.bookmark());
}
