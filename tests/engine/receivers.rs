//! One contract for every receiver type: each receive form, cancellation, yielding and the end.

mod forms;
mod stores;

use std::ops::Range;
use std::task::{Context, Poll};
use std::time::Duration;

use kvwatch::subscription::FilePositions;
use kvwatch::{Builder, Selector, Subscription, WatchOptions, WatcherExt};
use kvwatch_redb::{Options, TableWatchError};
use kvwatch_tests::{CountingWaker, HANG, eventually, in_time};

use forms::{FORMS, Form, Got, Receiver};
use stores::{Store, TABLE};

/// More items than a task receives without yielding.
const MANY: u64 = 600;

/// Checks a receiver of an empty store. The keys are numbers, and each is written once.
fn check(mut store: Store, mut receiver: impl Receiver, has_state: bool) {
    if has_state {
        let early = WatchOptions::new().after(receiver.bookmark());
        assert!(store.hub.watch_with("k", early).is_err());
        assert_eq!(receiver.receive(Form::Recv, HANG), Got::State);
    }
    let mut next = 0;
    let mut commit = |count: u64| {
        next += count;
        (next - count..next, store.commit(next - count..next))
    };
    for form in FORMS {
        if form.can_give_up() {
            assert_eq!(receiver.receive(form, Duration::ZERO), Got::Nothing);
        }
        let before = receiver.bookmark().revision;
        let (keys, revision) = commit(2);
        assert_eq!(
            receiver.receive(form, HANG),
            Got::Key(keys.start),
            "{form:?}"
        );
        assert!((before..revision).contains(&receiver.bookmark().revision));
        assert_eq!(receiver.receive(form, HANG), Got::Key(keys.start + 1));
        assert_eq!(receiver.bookmark().revision, revision, "{form:?}");
    }
    for form in [Form::Async, Form::Stream] {
        // Each poll drops its future. The task is woken all the same, and nothing is lost.
        let (wakes, waker) = CountingWaker::pair();
        let cx = &mut Context::from_waker(&waker);
        assert!(receiver.poll_once(form, cx).is_pending());
        let (keys, _) = commit(1);
        eventually("the task is woken", || wakes.calls() > 0);
        assert_eq!(
            receiver.poll_once(form, cx),
            Poll::Ready(Got::Key(keys.start))
        );

        let keys: Vec<_> = (0..MANY / 100).map(|_| commit(100).0).collect();
        check_yields(&mut receiver, form, keys[0].start..keys[0].start + MANY);
    }
    let (keys, revision) = commit(1);
    drop(store);
    assert_eq!(receiver.receive(Form::Stream, HANG), Got::Key(keys.start));
    for form in FORMS.into_iter().chain(FORMS) {
        assert_eq!(receiver.receive(form, HANG), Got::End, "{form:?}");
    }
    assert!(receiver.is_terminated());
    assert_eq!(receiver.bookmark().revision, revision);
}

/// Receives these keys, which are all ready.
fn check_yields(receiver: &mut impl Receiver, form: Form, keys: Range<u64>) {
    let (wakes, waker) = CountingWaker::pair();
    let (mut received, mut in_a_row) = (Vec::new(), 0);
    while received.len() < keys.clone().count() {
        let woken = wakes.calls();
        match receiver.poll_once(form, &mut Context::from_waker(&waker)) {
            Poll::Ready(got) => {
                received.push(got);
                in_a_row += 1;
                assert!(in_a_row <= 256, "{form:?} does not yield");
            }
            Poll::Pending => {
                assert!(wakes.calls() > woken, "{form:?} yields without a wake");
                in_a_row = 0;
            }
        }
    }
    assert_eq!(received, Vec::from_iter(keys.map(Got::Key)));
}

/// Checks a receiver that wraps a watcher.
fn check_plain<R: Receiver + 'static>(wrap: fn(kvwatch::Watcher) -> R) {
    in_time(move || {
        let store = stores::plain();
        let receiver = wrap(store.hub.watch(Selector::all()).unwrap());
        check(store, receiver, false);
    });
}

#[test]
fn watcher_keeps_the_contract() {
    check_plain(|watcher| watcher);
}

#[test]
fn latest_keeps_the_contract() {
    check_plain(WatcherExt::latest);
    check_plain(|watcher| watcher.latest().keys());
}

#[test]
fn decoded_watcher_keeps_the_contract() {
    check_plain(|watcher| watcher.decoded::<(), forms::Decode>(|_, _| Some(())));
}

#[test]
fn progress_watcher_keeps_the_contract() {
    check_plain(|watcher| watcher.with_progress(u64::MAX));
}

#[test]
fn subscription_keeps_the_contract() {
    in_time(|| {
        let (store, directory) = (stores::plain(), tempfile::tempdir().unwrap());
        let positions = FilePositions::open(directory.path()).unwrap();
        let (all, options) = (Selector::all(), WatchOptions::new());
        let receiver = Subscription::open(&store.hub, "s", all, options, positions).unwrap();
        check(store, receiver, false);
    });
}

#[test]
fn state_watcher_keeps_the_contract() {
    in_time(|| {
        let (store, database) = stores::redb(Options::new());
        let (mirror, mut driver) = database.mirror(TABLE).unwrap();
        drop(database);
        let driving = std::thread::spawn(move || driver.run().unwrap());
        let receiver = mirror.watch_state(kvwatch_redb::selector(TABLE)).unwrap();
        check(store, receiver, true);
        driving.join().unwrap();
    });
}

#[test]
fn redb_table_watcher_keeps_the_contract() {
    in_time(|| {
        let (store, database) = stores::redb(Options::new());
        let receiver = database.watch_table(TABLE).unwrap();
        drop(database);
        check(store, receiver, true);
    });
}

#[test]
fn sqlite_table_watcher_keeps_the_contract() {
    in_time(|| {
        let (store, receiver) = stores::sqlite(|driver| driver.watch_table("t").unwrap());
        check(store, receiver, true);
        let (store, receiver) = stores::sqlite(|driver| driver.rows("t").unwrap());
        check(store, receiver, true);
    });
}

#[cfg(feature = "etcd")]
#[test]
fn etcd_state_watcher_keeps_the_contract() {
    in_time(|| {
        let (store, receiver) = stores::etcd();
        check(store, receiver, true);
    });
}

#[test]
fn unreadable_state_keeps_the_bookmark_and_ends() {
    in_time(|| {
        let engine = Builder::new().history_events(1).queue_capacity(1);
        let (mut store, database) = stores::redb(Options::new().engine(engine));
        let mut watcher = database.watch_table(TABLE).unwrap();
        watcher.recv().unwrap();
        let revisions = [0..1, 1..2, 2..3, 3..4].map(|keys| store.commit(keys));
        drop(store);
        drop(
            std::sync::Arc::into_inner(database)
                .unwrap()
                .into_database(),
        );

        let items: Vec<_> = watcher.iter().take(9).collect();
        let [Ok(_), Err(TableWatchError::Database(_))] = &items[..] else {
            panic!("{items:?}")
        };
        assert_eq!(watcher.bookmark().revision, revisions[0]);
    });
}
