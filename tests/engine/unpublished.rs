//! The end of an engine whose store has committed more than it has published.

use futures::executor::block_on;
use futures::{FutureExt as _, StreamExt as _};
use kvwatch::source::{Sink, Update};
use kvwatch::{
    Builder, Change, Draft, EndReason, Publisher, RecvError, Revision, Selector, WatchOptions,
};
use kvwatch_tests::{HANG, lost, put, ready_revisions};

fn entry(revision: Revision) -> (Revision, Vec<Change>) {
    (revision, vec![put("k")])
}

/// Drops a publish of these revisions before its first poll, as `select!` may.
fn cancel(publisher: &mut Publisher, revisions: &[Revision]) {
    drop(publisher.publish_transactions_async(revisions.iter().copied().map(entry)));
}

/// Publishes revision 1, runs `store`, and shuts down in each way. Returns the end, and the final bookmark's revision.
fn end_after(store: impl Fn(&mut Publisher)) -> (EndReason, Revision) {
    let shutdowns: [fn(Publisher); 3] = [
        drop,
        |mut publisher| block_on(publisher.close_async()).unwrap(),
        |mut publisher| {
            publisher.close(HANG).unwrap();
            publisher.close(HANG).unwrap();
        },
    ];
    let ends = shutdowns.map(|shut_down| {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let mut watcher = hub.watch(Selector::all()).unwrap();
        publisher.publish(put("k")).unwrap();
        store(&mut publisher);
        shut_down(publisher);
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        loop {
            if let Err(RecvError::Closed(reason)) = watcher.recv() {
                return (reason, watcher.bookmark().revision);
            }
        }
    });
    assert_eq!(ends, [ends[0]; 3]);
    ends[0]
}

fn end_after_draft(fill: impl Fn(&mut Draft<'_>)) -> EndReason {
    end_after(|publisher| fill(&mut publisher.draft())).0
}

#[test]
fn cancelled_publish_shows_in_the_end() {
    let end = end_after(|publisher| cancel(publisher, &[2]));
    assert_eq!(end, (EndReason::Unpublished, 1));
    let end = end_after(|publisher| drop(publisher.resync_async(9, [put("k")])));
    assert_eq!(end, (EndReason::Unpublished, 1));
}

#[test]
fn refused_publish_shows_in_the_end() {
    let unordered = || [entry(3), entry(2)];
    let end = end_after(|publisher| assert!(publisher.publish_transactions(unordered()).is_err()));
    assert_eq!(end, (EndReason::Unpublished, 1));
    let end = end_after_draft(|draft| assert!(draft.at(3).at(2).publish().is_err()));
    assert_eq!(end, EndReason::Unpublished);
}

#[test]
fn refused_repeat_ends_normally() {
    let end = end_after(|publisher| assert!(publisher.publish_transactions([entry(1)]).is_err()));
    assert_eq!(end, (EndReason::ShutDown, 1));
}

#[test]
fn retried_revisions_end_normally() {
    for (retried, reason) in [(2, EndReason::Unpublished), (3, EndReason::ShutDown)] {
        let end = end_after(|publisher| {
            cancel(publisher, &[2, 3]);
            let entries = (2..=retried).map(entry);
            publisher.publish_transactions(entries).unwrap();
        });
        assert_eq!(end, (reason, retried));
    }
}

#[test]
fn reported_revisions_end_normally() {
    let end = end_after(|publisher| {
        cancel(publisher, &[2]);
        publisher.lost(2).unwrap();
    });
    assert_eq!(end, (EndReason::ShutDown, 2));
    let end = end_after(|publisher| {
        cancel(publisher, &[2]);
        publisher.publish_transactions([entry(3)]).unwrap();
    });
    assert_eq!(end, (EndReason::ShutDown, 3));
}

#[test]
fn cancelled_engine_revision_ends_after_its_lag() {
    let end = end_after(|publisher| drop(publisher.publish_async(put("k"))));
    assert_eq!(end, (EndReason::ShutDown, 2));
    let end = end_after_draft(|draft| drop(draft.put("k", "v").publish_async()));
    assert_eq!(end, EndReason::ShutDown);
}

#[test]
fn cancelled_draft_shows_in_the_end() {
    let end = end_after_draft(|draft| drop(draft.at(2).put("k", "v").publish_async()));
    assert_eq!(end, EndReason::Unpublished);
    for rolled_back in [2, 3] {
        let end = end_after_draft(|draft| {
            drop(draft.at(2).at(3).publish_async());
            assert!(draft.rollback(rolled_back));
        });
        assert_eq!(end, EndReason::Unpublished);
    }
}

#[test]
fn only_a_rolled_back_draft_ends_normally() {
    let end = end_after_draft(|draft| _ = draft.at(2).put("k", "v"));
    assert_eq!(end, EndReason::Unpublished);
    for next_attempt in [None, Some(2), Some(3)] {
        let end = end_after_draft(|draft| {
            drop(draft.at(2).put("k", "v").publish_async());
            assert!(draft.rollback(2));
            if let Some(revision) = next_attempt {
                draft.at(revision).put("k", "v");
            }
        });
        assert_eq!(end == EndReason::ShutDown, next_attempt.is_none());
    }
}

#[test]
fn retried_draft_ends_normally() {
    let end = end_after_draft(|draft| {
        drop(draft.at(2).put("k", "v").publish_async());
        draft.publish().unwrap();
    });
    assert_eq!(end, EndReason::ShutDown);
}

#[test]
fn skipped_draft_is_still_a_lag() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.draft().at(1).put("k", "v");
    publisher.draft().at(2).publish().unwrap();
    drop(publisher);
    let lag = RecvError::Lagged(lost(1, 1, false));
    assert_eq!(Vec::from_iter(watcher.iter()), [Err(lag)]);
}

#[test]
fn reset_and_panic_keep_their_reasons() {
    let reset = |publisher: Publisher| publisher.reset(HANG).unwrap();
    let panic = |publisher: Publisher| {
        let writer = std::thread::spawn(move || {
            let _held = publisher;
            panic!("on purpose");
        });
        writer.join().unwrap_err();
    };
    let ends: [(fn(Publisher), _); 2] = [
        (reset, EndReason::SourceReset),
        (panic, EndReason::PublisherPanicked),
    ];
    for (end, reason) in ends {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        cancel(&mut publisher, &[1]);
        end(publisher);
        assert_eq!(watcher.recv(), Err(RecvError::Closed(reason)));
    }
}

#[test]
fn closed_source_ends_normally() {
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = builder.build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish_transactions([entry(1)]).unwrap();
    let mut sink = Sink::new(publisher);
    let waiting = sink.apply_async(Update::Transactions(vec![entry(2)]));
    assert!(waiting.now_or_never().is_none());
    sink.source().close();
    drop(sink);
    dispatcher.run();
    assert_eq!(watcher.recv().unwrap().revision(), 1);
    assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::ShutDown)));
}

#[test]
fn source_reports_an_update_dropped_unpolled() {
    let resync = Update::Resync(1, vec![put("k")]);
    for dropped in [Update::Transactions(vec![entry(1)]), resync] {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let mut sink = Sink::new(publisher);
        drop(sink.apply_async(dropped));
        sink.apply(Update::Transactions(vec![entry(2)])).unwrap();
        assert_eq!(watcher.recv(), Err(RecvError::Lagged(lost(1, 1, false))));
    }
}

#[tokio::test]
async fn stopped_apply_loop_resumes_on_another_node() {
    let node = || Builder::new().epoch(7).spawn().unwrap();
    let (mut publisher, hub) = node();
    let mut watcher = hub.watch("k").unwrap();
    let first = publisher.publish_transactions_async([entry(1)]);
    first.await.unwrap();
    // The stop signal wins after the second commit.
    tokio::select! {
        biased;
        () = async {} => {}
        _ = publisher.publish_transactions_async([entry(2)]) => unreachable!(),
    }
    publisher.close_async().await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().revision(), 1);
    let end = RecvError::Closed(EndReason::Unpublished);
    assert_eq!(watcher.next().await, Some(Err(end)));

    let (mut other, hub) = node();
    other.publish_transactions([entry(1), entry(2)]).unwrap();
    let options = WatchOptions::new().after(watcher.bookmark());
    let mut resumed = hub.watch_with("k", options).unwrap();
    assert_eq!(ready_revisions(&mut resumed), [2]);
}
