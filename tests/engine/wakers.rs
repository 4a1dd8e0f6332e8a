//! Wakers that block, publish or panic. A waker is user code, and runs on a thread that dispatches.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use kvwatch::mirror::{Snapshot, StateEvent};
use kvwatch::subscription::FilePositions;
use kvwatch::{
    Builder, EndReason, Mirror, PublishErrorKind, Publisher, RecvError, Revision, Selector,
    Subscription, TryRecvError, WaitError, WatchOptions, Watcher, WatcherExt,
};
use kvwatch_tests::{
    CountingWaker, HANG, dropped, eventually, in_time, inline_engine, join_in_time, next_put, put,
    ready_revisions,
};

/// Registers a waker at a watcher that has nothing to receive.
fn wait_with(watcher: &mut Watcher, waker: &Waker) {
    let polled = watcher.poll_recv(&mut Context::from_waker(waker));
    assert!(matches!(polled, Poll::Pending));
}

/// A waker that blocks until it is released.
#[derive(Default)]
struct Blocking {
    called: AtomicUsize,
    released: Mutex<bool>,
    release: Condvar,
}

impl Blocking {
    fn release(&self) {
        *self.released.lock().unwrap() = true;
        self.release.notify_all();
    }
}

impl Wake for Blocking {
    fn wake(self: Arc<Self>) {
        self.called.fetch_add(1, Ordering::SeqCst);
        let guard = self.released.lock().unwrap();
        drop(self.release.wait_while(guard, |released| !*released));
    }
}

#[test]
fn bounded_publishing_goes_on_until_the_ingress_is_full_when_a_waker_blocks() {
    let builder = Builder::new().inline_dispatch(false).ingress_capacity(8);
    let (mut publisher, hub) = builder.spawn().unwrap();
    let mut stuck = hub.watch("stuck").unwrap();
    let mut other = hub.watch("other").unwrap();
    let blocking = Arc::new(Blocking::default());
    wait_with(&mut stuck, &Waker::from(Arc::clone(&blocking)));
    publisher
        .publish_transactions([(1, vec![put("other")]), (2, vec![put("stuck")])])
        .unwrap();
    eventually("the waker blocks", || {
        blocking.called.load(Ordering::SeqCst) == 1
    });
    // It holds no lock: everything but dispatching goes on.
    let refused = loop {
        let entry = next_put(&publisher, "other");
        match publisher.try_reserve() {
            Ok(permit) => _ = permit.publish_transactions(entry).unwrap(),
            Err(refused) => break refused,
        }
    };
    assert!(matches!(refused.kind(), PublishErrorKind::Full { .. }));
    assert_eq!(publisher.revision(), 10, "eight messages found room");
    assert_eq!(ready_revisions(&mut other), [1], "what is in its queue");
    assert_eq!(hub.stats().watchers.total, 2);
    let mut late = hub.watch("other").unwrap();
    drop(hub.watch("stuck").unwrap());
    assert_eq!(ready_revisions(&mut stuck), [2]);
    blocking.release();
    hub.wait_for(10, HANG).unwrap();
    let revisions: Vec<_> = (3..=10).collect();
    assert_eq!(ready_revisions(&mut other), revisions);
    assert_eq!(ready_revisions(&mut late), [0; 0]);
}

#[test]
fn clean_shutdown_returns_in_time_and_goes_on_when_a_waker_blocks() {
    for inline in [true, false] {
        let (mut publisher, hub) = Builder::new().inline_dispatch(inline).spawn().unwrap();
        let [mut stuck, mut other] = [(); 2].map(|()| hub.watch("k").unwrap());
        let blocking = Arc::new(Blocking::default());
        wait_with(&mut stuck, &Waker::from(Arc::clone(&blocking)));
        let (woken, waker) = CountingWaker::pair();
        wait_with(&mut other, &waker);
        let shutdown = in_time(move || publisher.close(Duration::from_millis(1)));
        let wanted = Revision::MAX;
        assert_eq!(shutdown, Err(WaitError::Timeout { wanted }));
        blocking.release();
        woken.park_beyond(0);
        let end = RecvError::Closed(EndReason::ShutDown);
        assert_eq!((stuck.recv(), other.recv()), (Err(end), Err(end)));
    }
}

/// Fills the ingress, and then publishes in every other way.
struct Filling {
    publisher: Mutex<Option<Publisher>>,
    refused: Mutex<Vec<PublishErrorKind>>,
}

impl Wake for Filling {
    fn wake(self: Arc<Self>) {
        let Some(mut publisher) = self.publisher.lock().unwrap().take() else {
            return;
        };
        while publisher.try_publish(put("made")).is_ok() {}
        let refused = [
            publisher.publish(put("more")).unwrap_err(),
            publisher.publish_timeout(put("more"), HANG).unwrap_err(),
        ];
        publisher.publish_lossy(put("more")).unwrap();
        for refused in refused {
            assert_eq!(refused.input(), &put("more"));
            self.refused.lock().unwrap().push(refused.kind());
        }
    }
}

#[test]
fn clean_publish_is_refused_when_it_would_wait_for_its_own_thread() {
    let builder = Builder::new().inline_dispatch(false).ingress_capacity(4);
    let (mut publisher, hub, dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let filling = Arc::new(Filling {
        publisher: Mutex::default(),
        refused: Mutex::default(),
    });
    wait_with(&mut watcher, &Waker::from(Arc::clone(&filling)));
    publisher.publish(put("trigger")).unwrap();
    *filling.publisher.lock().unwrap() = Some(publisher);
    let running = thread::spawn(|| dispatcher.run());
    // A receive before that would take the waker's place.
    eventually("the waker has published", || {
        filling.refused.lock().unwrap().len() == 2
    });
    let items = in_time(move || {
        let items = watcher
            .iter()
            .map(|item| item.map(|event| event.revision()));
        items.collect::<Vec<_>>()
    });
    join_in_time(running);
    let refused = filling.refused.lock().unwrap();
    assert_eq!(*refused, [PublishErrorKind::OnDispatcher; 2]);
    // The trigger, four that found room, and the one that a lossy publish dropped.
    let lag = Err(RecvError::Lagged(dropped(6, 6)));
    assert_eq!(items, [Ok(1), Ok(2), Ok(3), Ok(4), Ok(5), lag]);
}

/// A future of the user's may try to receive after its poll, and then wait.
#[test]
fn reliable_task_that_waits_is_woken_though_it_has_tried_to_receive_since() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    macro_rules! check {
        ($watcher:expr) => {
            let mut watcher = $watcher;
            let (woken, waker) = CountingWaker::pair();
            let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
            for _ in 0..2 {
                assert_eq!(watcher.try_recv().unwrap_err(), TryRecvError::Empty);
            }
            let seen = woken.calls();
            publisher.publish(put("k")).unwrap();
            assert!(woken.calls() > seen, "{watcher:?}");
            assert!(watcher.try_recv().is_ok());
        };
    }
    let read = |_| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
    driver.step().unwrap();
    let mut states = mirror.watch_state("k").unwrap();
    assert!(matches!(states.try_recv(), Ok(StateEvent::State(_))));
    check!(states);
    let watch = || hub.watch("k").unwrap();
    check!(watch());
    check!(watch().latest());
    check!(watch().with_progress(100));
    check!(watch().decoded(|_, _| Some(())));
    let folder = tempfile::tempdir().unwrap();
    let positions = FilePositions::open(folder.path()).unwrap();
    let options = WatchOptions::new();
    check!(Subscription::open(&hub, "worker", "k", options, positions).unwrap());
}

#[test]
fn blocked_publish_wakes_a_pending_poll_reserve() {
    let builder = Builder::new().inline_dispatch(false).ingress_capacity(1);
    let (mut publisher, _hub, dispatcher) = builder.build().unwrap();
    publisher.publish(put("k")).unwrap();
    let (counter, waker) = CountingWaker::pair();
    let polled = publisher.poll_reserve(&mut Context::from_waker(&waker));
    assert!(polled.is_pending());
    assert!(publisher.publish_timeout(put("k"), Duration::ZERO).is_err());
    let dispatching = thread::spawn(move || dispatcher.run());
    counter.park_beyond(0);
    drop(publisher);
    join_in_time(dispatching);
}
