//! Writes that end without a publish: dropped permits and drafts, and cancelled publishes.

use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt;
use kvwatch::EndReason::{ShutDown, Unpublished};
use kvwatch::{
    Builder, Change, Lineage, Lossy, Publisher, Replay, ReplayError, ReplayRequest, Replayed,
    Revision,
};
use kvwatch_tests::Received::{End, Event, Lag};
use kvwatch_tests::{HANG, Received, inline_engine, lost, put, received};

fn publish_at(publisher: &mut Publisher, revision: Revision) {
    let entry = (revision, [put("k")]);
    publisher.publish_transactions([entry]).unwrap();
}

fn panic_in(write: impl FnOnce()) {
    catch_unwind(AssertUnwindSafe(write)).unwrap_err();
}

/// Each way in which the write of revision 2 can end without a word.
const ABANDONED: [fn(&mut Publisher); 5] = [
    |publisher| drop(publisher.reserve().unwrap()),
    |publisher| {
        let cancelled = async {
            let _permit = publisher.reserve_async().await.unwrap();
            std::future::pending::<()>().await;
        };
        assert!(cancelled.now_or_never().is_none());
    },
    |publisher| _ = publisher.draft().put("k", "v"),
    |publisher| {
        let changes = iter::from_fn(|| -> Option<Change> { panic!("on purpose") });
        panic_in(|| drop(publisher.publish_transaction(changes)));
    },
    |publisher| {
        let entries = iter::from_fn(|| -> Option<(Revision, [Change; 1])> { panic!("on purpose") });
        panic_in(|| drop(publisher.reserve().unwrap().publish_transactions(entries)));
    },
];

/// Publishes revision 1, runs `store` and shuts down. Returns everything after the first event. Revisions are sparse,
/// so that a skip alone causes no lag.
fn after_first(store: impl FnOnce(&mut Publisher)) -> Vec<Received> {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().sparse_revisions(true));
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    assert_eq!(received(&mut watcher), [Event(1)]);
    store(&mut publisher);
    publisher.close(HANG).unwrap();
    received(&mut watcher)
}

/// Asserts what watchers get if `next` follows an abandoned write of each kind.
#[track_caller]
fn assert_after_abandoned(next: impl Fn(&mut Publisher), expected: &[Received]) {
    for (kind, abandon) in ABANDONED.iter().enumerate() {
        let received = after_first(|publisher| {
            abandon(publisher);
            next(publisher);
        });
        assert_eq!(received, expected, "kind {kind}");
    }
}

#[test]
fn reliable_doubt_is_a_lag_when_the_engine_numbers() {
    let ways: [fn(&mut Publisher) -> Revision; 6] = [
        |publisher| publisher.publish(put("k")).unwrap(),
        |publisher| publisher.publish_transaction([put("k")]).unwrap(),
        |publisher| publisher.publish_lossy(put("k")).unwrap().revision(),
        |publisher| publisher.reserve().unwrap().publish(put("k")).unwrap(),
        |publisher| publisher.draft().put("k", "v").publish().unwrap(),
        |publisher| futures::executor::block_on(publisher.publish_async(put("k"))).unwrap(),
    ];
    for publish in ways {
        let twice = |publisher: &mut Publisher| {
            assert_eq!([publish(publisher), publish(publisher)], [3, 4]);
        };
        // The last kind passes the store's revisions, so the engine would refuse to number.
        for abandon in &ABANDONED[..4] {
            let received = after_first(|publisher| {
                abandon(publisher);
                twice(publisher);
            });
            assert_eq!(received, [Lag(2, 2), Event(3), Event(4), End(ShutDown)]);
        }
    }
}

#[test]
fn reliable_doubt_is_a_lag_when_the_store_skips() {
    let twice = |publisher: &mut Publisher| {
        publish_at(publisher, 5);
        publish_at(publisher, 9);
    };
    assert_after_abandoned(twice, &[Lag(2, 4), Event(5), Event(9), End(ShutDown)]);
}

#[test]
fn next_revision_ends_the_doubt() {
    let next = |publisher: &mut Publisher| publish_at(publisher, 2);
    assert_after_abandoned(next, &[Event(2), End(ShutDown)]);
}

#[test]
fn reliable_doubt_shows_in_the_end() {
    assert_after_abandoned(|_| {}, &[End(Unpublished)]);
    let named = after_first(|publisher| _ = publisher.draft().at(2).put("k", "v"));
    assert_eq!(named, [End(Unpublished)]);
}

/// The commit may still be running, and a mirror would read too early.
#[test]
fn lag_waits_for_the_next_publish() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    drop(publisher.reserve().unwrap());
    let mut draft = publisher.draft();
    draft.put("k", "v");
    assert_eq!(received(&mut watcher), []);
    draft.publish().unwrap();
    assert_eq!(received(&mut watcher), [Lag(1, 1), Event(2)]);
}

#[test]
fn abort_and_rollback_end_only_their_own_doubt() {
    let nothing_committed = |publisher: &mut Publisher| {
        publisher.reserve().unwrap().abort();
        let permit = publisher.reserve().unwrap();
        permit
            .publish_transactions(Vec::<(_, Vec<_>)>::new())
            .unwrap();
        assert!(publisher.draft().put("k", "v").rollback(None));
        assert!(publisher.draft().at(2).put("k", "v").rollback(2));
    };
    assert_eq!(after_first(nothing_committed), [End(ShutDown)]);
    assert_after_abandoned(nothing_committed, &[End(Unpublished)]);
}

#[test]
fn lost_ends_all_doubt() {
    let nothing_new = |publisher: &mut Publisher| {
        publisher.draft().at(2).put("k", "v");
        publisher.lost(1).unwrap();
        publish_at(publisher, 3);
    };
    assert_after_abandoned(nothing_new, &[Event(3), End(ShutDown)]);
    let one_more = |publisher: &mut Publisher| {
        publisher.draft().at(2).at(3);
        publisher.lost(2).unwrap();
    };
    assert_after_abandoned(one_more, &[Lag(2, 2), End(ShutDown)]);
}

#[test]
fn lost_keeps_a_later_cancelled_publish() {
    let received = after_first(|publisher| {
        drop(publisher.publish_transactions_async([(5, [put("k")])]));
        publisher.lost(1).unwrap();
    });
    assert_eq!(received, [End(Unpublished)]);
}

/// The store's difference may lack the abandoned write.
#[test]
fn reliable_resync_does_not_heal_a_doubt() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    drop(publisher.reserve().unwrap());
    publisher.reserve().unwrap().resync(9, [put("k")]).unwrap();
    let Err(kvwatch::RecvError::Lagged(lag)) = watcher.recv() else {
        panic!("a lag comes first");
    };
    assert_eq!(lag, lost(1, lag.last, false));
}

#[test]
fn reliable_dropped_lossy_publish_covers_the_doubt() {
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = builder.build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    publisher.draft().put("k", "v");
    assert_eq!(
        publisher.publish_lossy(put("k")).unwrap(),
        Lossy::Dropped(3)
    );
    drop(publisher);
    dispatcher.run();
    assert_eq!(received(&mut watcher), [Event(1), Lag(2, 3), End(ShutDown)]);
}

#[test]
fn reliable_cancelled_publish_is_a_lag_at_once() {
    let ways: [fn(&mut Publisher); 3] = [
        |publisher| drop(publisher.publish_async(put("k"))),
        |publisher| drop(publisher.publish_transaction_async([put("k")])),
        |publisher| drop(publisher.draft().put("k", "v").publish_async()),
    ];
    for cancel in ways {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut watcher = hub.watch("k").unwrap();
        cancel(&mut publisher);
        assert_eq!(received(&mut watcher), [Lag(1, 1)]);
        assert_eq!(publisher.publish(put("k")).unwrap(), 2);
    }
}

struct EmptyLog;

impl Replay for EmptyLog {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let (transactions, upto) = (Vec::new(), request.to);
        Ok(Replayed { transactions, upto })
    }
}

/// A log that has nothing that the history lacks.
pub(crate) struct CompactedLog;

impl Replay for CompactedLog {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let oldest = request.to + 1;
        Err(ReplayError::Compacted { oldest })
    }
}

/// The engines whose revisions must equal their store's.
pub(crate) fn resumable_builders() -> [Builder; 2] {
    let with_lineage = Builder::new()
        .start_revision(0)
        .continues(Lineage::default());
    [Builder::new().replay(EmptyLog), with_lineage]
}

/// A guessed revision would shift every later event against the log, and a resume would skip one.
#[test]
fn resumable_engine_guesses_no_revision() {
    let publishes: [fn(&mut Publisher); 5] = [
        |publisher| _ = publisher.publish(put("k")).unwrap_err(),
        |publisher| _ = publisher.publish_lossy(put("k")).unwrap_err(),
        |publisher| _ = publisher.publish_transaction([put("k")]).unwrap_err(),
        |publisher| _ = publisher.draft().put("k", "v").publish().unwrap_err(),
        |publisher| drop(publisher.publish_async(put("k"))),
    ];
    let with_builders = |publish| resumable_builders().map(|builder| (publish, builder));
    for (publish, builder) in publishes.into_iter().flat_map(with_builders) {
        let (mut publisher, hub, _dispatcher) = inline_engine(builder);
        let mut watcher = hub.watch("k").unwrap();
        drop(publisher.reserve().unwrap());
        publisher.lost(0).unwrap();
        publisher.publish(put("k")).unwrap();
        drop(publisher.reserve().unwrap());
        publish(&mut publisher);
        publisher.close(HANG).unwrap();
        assert_eq!(received(&mut watcher), [Event(1), End(Unpublished)]);
        assert_eq!(publisher.revision(), 1);
    }
}

/// A `select!` may retry the change, which then has only one revision in the log.
#[test]
fn cancelled_publish_uses_no_revision_of_a_log() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().replay(EmptyLog));
    let mut watcher = hub.watch("k").unwrap();
    drop(publisher.publish_async(put("k")));
    publisher.publish(put("k")).unwrap_err();
    publisher.close(HANG).unwrap_err();
    assert_eq!(received(&mut watcher), [End(Unpublished)]);
}

#[test]
fn dropped_permit_spares_a_store_with_revisions() {
    for builder in resumable_builders() {
        let (mut publisher, hub, _dispatcher) = inline_engine(builder);
        let mut watcher = hub.watch("k").unwrap();
        drop(publisher.reserve().unwrap());
        publish_at(&mut publisher, 1);
        assert_eq!(received(&mut watcher), [Event(1)]);
    }
}

#[test]
fn lineage_needs_a_start_revision() {
    let refused = Builder::new().continues(Lineage::default()).build();
    let message = refused.unwrap_err().to_string();
    assert!(message.contains("Builder::start_revision"), "{message}");
}

/// A log that has revision 1, and then a snapshot.
struct LogBeforeJump;

impl Replay for LogBeforeJump {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        if request.from > 1 {
            return CompactedLog.read(request);
        }
        let transactions = vec![(1, vec![put("k")])];
        Ok(Replayed {
            transactions,
            upto: 1,
        })
    }
}

/// The jump deletes the key of revision 1. The difference lacks that delete, because it starts from revision 0.
#[test]
fn reliable_resync_does_not_heal_a_replayed_doubt() {
    let doubts: [fn(&mut Publisher); 2] = [
        |publisher| drop(publisher.reserve().unwrap()),
        |publisher| drop(publisher.publish_transactions_async([(1, [put("k")])])),
    ];
    for doubt in doubts {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().replay(LogBeforeJump));
        let mut watcher = hub.watch("k").unwrap();
        doubt(&mut publisher);
        assert_eq!(publisher.resync(9, [put("other")]).unwrap(), 9);
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        let lag = kvwatch::RecvError::Lagged(lost(2, 9, false));
        assert_eq!(watcher.recv(), Err(lag));
    }
}
