//! Borrowed changes, beside their owned twins.

use std::mem;

use futures::FutureExt as _;
use kvwatch::{
    Builder, Bytes, Change, Draft, PrevValue, PublishErrorKind, Revision, Selector, TryRecvError,
    WatchOptions,
};

#[test]
fn draft_delivers_the_same_as_owned_changes() {
    let mut random = fastrand::Rng::with_seed(1);
    let [mut owned, mut borrowed] = [(); 2].map(|()| Builder::new().epoch(1).spawn().unwrap().0);
    let [mut expected, mut found] = [&owned, &borrowed].map(|publisher| {
        let options = WatchOptions::new().prev_value(true);
        publisher
            .hub()
            .watch_with(Selector::all(), options)
            .unwrap()
    });
    let bytes = |random: &mut fastrand::Rng| {
        Bytes::from(vec![random.u8(..); [0, 9, 512, 513][random.usize(..4)]])
    };
    let mut draft = borrowed.draft();
    let mut revision = 0;
    for _ in 0..100 {
        let mut entries = Vec::new();
        for _ in 0..random.usize(..4) {
            revision += random.u64(1..4);
            draft.at(revision);
            let mut changes = Vec::new();
            for _ in 0..[0, 1, 3, 300][random.usize(..4)] {
                let [key, value, old] = [(); 3].map(|()| bytes(&mut random));
                let prev = [
                    PrevValue::Absent,
                    PrevValue::Unavailable,
                    PrevValue::Value(&old[..]),
                ][random.usize(..3)];
                let change = if random.bool() {
                    Change::put(key, value)
                } else {
                    Change::delete(key)
                };
                draft.push(change.key(), change.value().map(|value| &value[..]), prev);
                changes.push(change.with_prev_value(prev.map(Bytes::copy_from_slice)));
            }
            entries.push((revision, changes));
            if random.u8(..3) == 0 {
                let (failed, _) = entries.remove(random.usize(..entries.len()));
                assert!(draft.rollback(failed));
                assert!(!draft.rollback(failed));
            }
        }
        assert_eq!(
            draft.publish().unwrap(),
            owned.publish_transactions(entries).unwrap()
        );
        assert_eq!(
            Vec::from_iter(found.try_iter()),
            Vec::from_iter(expected.try_iter())
        );
    }
}

#[test]
fn refused_draft_returns_and_reports_its_changes() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let mut draft = publisher.draft();
    let refused = draft
        .at(2)
        .put("k", "v")
        .at(1)
        .delete("k")
        .publish()
        .unwrap_err();
    assert_eq!(
        refused.kind(),
        PublishErrorKind::Revision { given: 1, last: 2 }
    );
    assert_eq!(
        *refused.input(),
        [
            (2, vec![Change::put("k", "v")]),
            (1, vec![Change::delete("k")])
        ]
    );
    draft.at(3).put("k", "v").publish().unwrap();
    assert!(matches!(watcher.try_recv(), Err(TryRecvError::Lagged(lag)) if lag.last == 2));
    assert_eq!(watcher.try_recv().unwrap().revision(), 3);
}

#[test]
fn cancelled_draft_is_retried_or_reported() {
    for is_retried in [true, false] {
        let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
        let (mut publisher, hub, dispatcher) = builder.build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let mut draft = publisher.draft();
        draft.put("other", "v").publish().unwrap();
        assert!(
            draft
                .at(2)
                .put("k", "v")
                .publish_async()
                .now_or_never()
                .is_none()
        );
        std::thread::spawn(|| dispatcher.run());
        if is_retried {
            futures::executor::block_on(draft.publish_async()).unwrap();
        }
        drop(draft);
        publisher.draft().at(3).put("k", "v").publish().unwrap();
        assert_eq!(watcher.recv().is_ok(), is_retried);
        assert_eq!(watcher.recv().unwrap().revision(), 3);
    }
}

#[test]
fn discarded_draft_leaves_no_change() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    publisher.draft().put("dropped", "v");
    let mut leaked = publisher.draft();
    leaked.put("leaked", "v");
    mem::forget(leaked);
    publisher.draft().at(5).put("kept", "v").publish().unwrap();
    assert!(matches!(watcher.try_recv(), Err(TryRecvError::Lagged(lag)) if lag.last == 4));
    assert_eq!(watcher.try_recv().unwrap().key(), "kept");
}

/// What a watcher of everything gets from one draft, and from a later publish at revision 9 of a sparse store.
fn received(fill: impl FnOnce(&mut Draft<'_>)) -> Vec<String> {
    let (mut publisher, hub) = Builder::new().sparse_revisions(true).spawn().unwrap();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    fill(&mut publisher.draft());
    publisher.draft().at(9).publish().unwrap();
    let items = watcher.try_iter().map(|item| match item {
        Ok(event) => format!("{} {}", event.revision(), event.key()),
        Err(_) => "lag".to_owned(),
    });
    items.collect()
}

/// Like [`received`], for a draft that is published.
fn published(fill: impl FnOnce(&mut Draft<'_>)) -> Vec<String> {
    received(|draft| {
        fill(draft);
        draft.publish().unwrap();
    })
}

#[test]
fn rolled_back_draft_is_not_reported() {
    assert!(received(|draft| assert!(draft.at(1).put("a", "").rollback(1))).is_empty());
    assert!(received(|draft| assert!(draft.put("a", "").rollback(None))).is_empty());
    assert!(received(|draft| assert!(draft.put("a", "").rollback(1))).is_empty());
}

#[test]
fn draft_dropped_with_a_transaction_is_reported() {
    let fill = |draft: &mut Draft<'_>| _ = draft.at(1).put("a", "").at(2).rollback(2);
    assert_eq!(received(fill), ["lag"]);
}

#[test]
fn rollback_takes_back_nothing_else() {
    let others: [Option<Revision>; 4] = [Some(0), Some(2), Some(3), None];
    let found = published(|draft| {
        assert!(draft.at(1).put("a", "").at(2).put("b", "").rollback(2));
        for other in others {
            assert!(!draft.rollback(other));
        }
        draft.at(4).put("c", "");
    });
    assert_eq!(found, ["1 a", "4 c"]);
}

#[test]
fn unnamed_rollback_spares_named_transactions() {
    for name in [None, Some(1)] {
        let found = published(|draft| {
            assert!(draft.put("a", "").rollback(name));
            assert!(!draft.at(1).put("b", "").rollback(None));
        });
        assert_eq!(found, ["1 b"]);
    }
    let found = published(|draft| {
        draft.put("a", "").publish().unwrap();
        assert!(!draft.at(2).put("b", "").rollback(None));
    });
    assert_eq!(found, ["1 a", "2 b"]);
}

#[test]
fn later_changes_join_no_earlier_transaction() {
    for has_begun in [true, false] {
        let found = published(|draft| {
            draft.at(1).put("a", "");
            if has_begun {
                draft.at(5).put("b", "");
            }
            draft.rollback(5);
            draft.put("c", "");
        });
        assert_eq!(found, ["1 a", "5 c"]);
    }
}

#[test]
fn later_transaction_continues_after_a_rollback() {
    let found = published(|draft| {
        draft.at(1).put("a", "").at(2).put("b", "").rollback(1);
        draft.put("c", "");
    });
    assert_eq!(found, ["2 b", "2 c"]);
}

#[test]
fn unnamed_rollback_finds_a_restarted_transaction() {
    let found = published(|draft| {
        draft.at(1).put("a", "").at(2).put("b", "").rollback(2);
        assert!(draft.put("c", "").rollback(None));
        assert!(!draft.rollback(None));
    });
    assert_eq!(found, ["1 a"]);
}

#[test]
fn repeated_rollback_redirects_no_change() {
    let found = published(|draft| {
        draft.at(1).put("a", "").publish().unwrap();
        draft.rollback(1);
        draft.at(2).put("b", "").at(3).rollback(3);
        draft.at(4).rollback(4);
        draft.rollback(3);
        draft.put("c", "");
    });
    assert_eq!(found, ["1 a", "2 b", "4 c"]);
}

#[test]
fn rollback_leaves_an_unordered_draft_refused() {
    let found = received(|draft| {
        draft.at(5).put("a", "").at(3).put("b", "");
        assert!(!draft.rollback(3));
        assert_eq!(draft.publish().unwrap_err().input().len(), 2);
        assert!(draft.at(6).rollback(6));
    });
    assert_eq!(found, ["lag"]);
}

#[test]
fn retried_chunk_may_roll_back_an_entry() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    // The first commit fails.
    publisher.draft().at(1).at(2).at(3);
    let mut draft = publisher.draft();
    draft.at(1).put("k", "").at(2).put("k", "").rollback(2);
    draft.at(2).at(3).put("k", "").publish().unwrap();
    let revisions = watcher.try_iter().map(|event| event.unwrap().revision());
    assert_eq!(Vec::from_iter(revisions), [1, 3]);
}

#[test]
fn rollback_hides_no_dropped_attempt() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    // This commit fails, but may have reached the store.
    publisher.draft().at(1).put("k", "");
    let mut draft = publisher.draft();
    draft.at(1).rollback(1);
    draft.at(2).publish().unwrap();
    assert!(matches!(watcher.try_recv(), Err(TryRecvError::Lagged(lag)) if lag.last == 1));
}
