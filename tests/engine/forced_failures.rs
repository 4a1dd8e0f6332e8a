//! The table "Force rare failures" of `docs/library/testing.md`.

use kvwatch::{Builder, Change, EndReason, Overflow, PublishErrorKind, RecvError, WatchError};
use kvwatch::{Selector, WatchOptions};
use kvwatch_tests::HANG;

#[test]
fn each_call_causes_its_failure() -> Result<(), Box<dyn std::error::Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch(Selector::all())?;

    // Missed events.
    publisher.lost(5)?;
    let Err(RecvError::Lagged(missed)) = watcher.recv() else {
        panic!("no lag")
    };
    assert_eq!((missed.first, missed.last, missed.heals), (1, 5, false));

    // A Raft snapshot.
    publisher.resync(9, [Change::put("port", "80")])?;
    let Err(RecvError::Lagged(missed)) = watcher.recv() else {
        panic!("no lag")
    };
    assert_eq!((missed.first, missed.last, missed.heals), (6, 8, true));
    assert_eq!(watcher.recv()?.revision(), 9);

    // A compacted start revision.
    publisher.compact(10)?;
    let refused = hub.watch_with("port", WatchOptions::new().start_revision(9));
    assert!(matches!(refused, Err(WatchError::Compacted { .. })));

    // A slow watcher that is cancelled.
    let options = WatchOptions::new().capacity(1).overflow(Overflow::Cancel);
    let mut slow = hub.watch_with(Selector::all(), options)?;
    publisher.publish(Change::put("port", "81"))?;
    publisher.publish(Change::put("port", "82"))?;
    publisher.flush(HANG)?;
    let end = slow.iter().last();
    assert_eq!(end, Some(Err(RecvError::Closed(EndReason::Overflow))));

    // A restored backup.
    publisher.reset(HANG)?;
    let end = watcher.iter().last();
    assert_eq!(end, Some(Err(RecvError::Closed(EndReason::SourceReset))));

    // The publisher's queue is full, and then the engine fails.
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = builder.build()?;
    let mut watcher = hub.watch("port")?;
    publisher.publish(Change::put("port", "80"))?;
    let refused = publisher.try_reserve().unwrap_err();
    assert!(matches!(refused.kind(), PublishErrorKind::Full { .. }));
    drop(dispatcher);
    let end = watcher.iter().last();
    assert_eq!(end, Some(Err(RecvError::Closed(EndReason::Failed))));
    Ok(())
}
