//! The ends of a mirror that withdraw its view, and the ends that keep it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use futures::FutureExt;
use kvwatch::mirror::{
    MirrorDriver, MirrorEnd, MirrorError, MirrorOptions, MirrorWaitError, Snapshot, SnapshotReader,
    SnapshotRequest, StateEvent,
};
use kvwatch::source::{Sink, Update};
use kvwatch::{Builder, EndReason, Mirror, Publisher, RecvError, Selector};
use kvwatch_tests::{HANG, join_in_time, put};

/// Reads a store that has the key `k`, and fails while `is_down` is set.
fn reader(
    is_down: &Arc<AtomicBool>,
) -> impl SnapshotReader<Error = &'static str> + Clone + Send + Sync + use<> {
    let is_down = Arc::clone(is_down);
    move |request: SnapshotRequest| {
        let mut snapshot = Snapshot::at(request.at_least());
        snapshot.insert("k", "v");
        (!is_down.load(SeqCst)).then_some(snapshot).ok_or("down")
    }
}

/// Returns a mirror at revision 1, which also keeps the view at revision 0.
fn loaded<R: SnapshotReader<Error = &'static str>>(
    reader: R,
) -> (Publisher, Mirror, MirrorDriver<R>) {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let options = MirrorOptions::new().past_views(1);
    let (mirror, mut driver) = Mirror::watch_with(&hub, Selector::all(), options, reader).unwrap();
    driver.step().unwrap();
    publisher.publish(put("k")).unwrap();
    driver.step().unwrap();
    (publisher, mirror, driver)
}

fn assert_withdrawn(mirror: &Mirror, end: MirrorEnd) {
    assert!(mirror.view().is_none());
    assert!(mirror.at(0).is_none() && mirror.at(1).is_none());
    let closed = MirrorWaitError::Closed {
        wanted: 0,
        applied: Some(1),
        end,
    };
    assert_eq!(mirror.wait_for(0, HANG).unwrap_err(), closed);
}

#[test]
fn failed_reload_withdraws_the_view() {
    let is_down = Arc::default();
    let (mut publisher, mirror, mut driver) = loaded(reader(&is_down));
    let mut events = mirror.watch_state("k").unwrap();
    assert!(matches!(events.recv(), Ok(StateEvent::State(_))));
    let waiting = thread::spawn(move || events.recv().unwrap_err());
    is_down.store(true, SeqCst);
    publisher.lost(2).unwrap();
    let driving = thread::spawn(move || driver.run());
    assert_eq!(join_in_time(driving), Err(MirrorError::Read("down")));
    assert_withdrawn(&mirror, MirrorEnd::Dropped);
    let failed = RecvError::Closed(EndReason::Failed);
    assert_eq!(join_in_time(waiting), failed);
    assert_eq!(mirror.watch_state("k").unwrap().recv().unwrap_err(), failed);
}

#[test]
fn panicking_reload_withdraws_the_view() {
    let (mut publisher, mirror, mut driver) = loaded(|request: SnapshotRequest| {
        assert_eq!(request.at_least(), 0, "the reader panics on purpose");
        Ok(Snapshot::at(0))
    });
    publisher.lost(2).unwrap();
    assert!(thread::spawn(move || driver.run()).join().is_err());
    assert_withdrawn(&mirror, MirrorEnd::Dropped);
}

#[test]
fn reset_withdraws_the_view() {
    let (publisher, mirror, mut driver) = loaded(reader(&Arc::default()));
    let mut events = mirror.watch_state("k").unwrap();
    publisher.reset(HANG).unwrap();
    let reason = EndReason::SourceReset;
    assert_eq!(driver.run(), Err(MirrorError::Ended(reason)));
    assert_withdrawn(&mirror, MirrorEnd::Watch(reason));
    assert_eq!(events.recv().unwrap_err(), RecvError::Closed(reason));
}

#[test]
fn reset_withdraws_the_view_of_a_cancelled_driver() {
    let (publisher, mirror, driver) = loaded(reader(&Arc::default()));
    publisher.reset(HANG).unwrap();
    drop(driver);
    assert_withdrawn(&mirror, MirrorEnd::Dropped);
}

#[test]
fn repeated_run_repairs_the_view() {
    let is_down = Arc::default();
    let (mut publisher, mirror, mut driver) = loaded(reader(&is_down));
    is_down.store(true, SeqCst);
    publisher.lost(2).unwrap();
    assert_eq!(driver.run(), Err(MirrorError::Read("down")));
    assert_eq!(mirror.view().unwrap().revision(), 1);
    is_down.store(false, SeqCst);
    drop(publisher);
    assert_eq!(driver.run(), Ok(EndReason::ShutDown));
    drop(driver);
    assert_eq!(mirror.view().unwrap().revision(), 2);
}

#[test]
fn requested_ends_keep_the_view() {
    let is_down = Arc::default();
    let (_publisher, dropped, driver) = loaded(reader(&is_down));
    drop(driver);
    assert_eq!(dropped.view().unwrap().revision(), 1);

    let (mut publisher, closed, mut driver) = loaded(reader(&is_down));
    is_down.store(true, SeqCst);
    publisher.lost(2).unwrap();
    driver.run().unwrap_err();
    driver.closer().close();
    assert_eq!(driver.run(), Ok(EndReason::Closed));
    drop(driver);
    assert_eq!(closed.view().unwrap().revision(), 1);
}

#[test]
fn mirror_of_a_source_keeps_its_stale_state() {
    let is_down = Arc::default();
    let publisher = || Builder::new().spawn().unwrap().0;
    let mut sink = Sink::new(publisher()).reader(reader(&is_down));
    sink.live();
    let (mirror, driver) = sink.source().mirror(Selector::all()).unwrap();
    let mut running = Box::pin(driver.run_async(|_| std::future::pending::<()>()));
    assert!(running.as_mut().now_or_never().is_none());
    let first = mirror.mirror().unwrap();

    is_down.store(true, SeqCst);
    sink.apply(Update::Start(Box::new(publisher()))).unwrap();
    sink.live();
    while mirror.read_error().is_none() {
        assert!(running.as_mut().now_or_never().is_none());
        thread::yield_now();
    }
    let reset = MirrorEnd::Watch(EndReason::SourceReset);
    assert_eq!(first.end_reason(), Some(reset));
    assert!(!mirror.status().is_live());
    assert!(mirror.view().unwrap().contains_key("k"));
    drop(running);
    assert!(mirror.view().unwrap().contains_key("k"));
}
