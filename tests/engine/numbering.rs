//! One engine has one numbering: once the store numbers its commits, the engine refuses to.

use futures::executor::block_on;
use kvwatch::PublishErrorKind::MissingRevision;
use kvwatch::mirror::{Snapshot, Step};
use kvwatch::{Builder, CommitError, EndReason, Mirror, Publisher, Selector};
use kvwatch::{Replay, ReplayError, ReplayRequest, Replayed, Revision, publishing::Entries};
use kvwatch_tests::Received::{End, Event, Lag};
use kvwatch_tests::{inline_engine, put, received};

/// The calls with which a store at revision 0 declares that it numbers its commits.
const DECLARATIONS: [fn(&mut Publisher); 4] = [
    |publisher| _ = publisher.publish_transactions(Entries::new()),
    |publisher| drop(publisher.publish_transactions_async([(1, [put("k")])])),
    |publisher| _ = publisher.publish_transactions([(0, [put("k")])]),
    |publisher| _ = publisher.draft().at(1).rollback(1),
];

#[test]
fn expiry_takes_no_index_of_an_entry() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish_transactions([(1, [put("k")])]).unwrap();
    let refused = publisher.publish(put("expired")).unwrap_err();
    assert_eq!(refused.kind(), MissingRevision);
    assert!(refused.to_string().contains("publish_transactions"));
    assert_eq!(refused.into_input(), put("expired"));
    publisher.publish_transactions([(2, [put("k")])]).unwrap();
    drop(publisher);
    let expected = [Event(1), Event(2), End(EndReason::ShutDown)];
    assert_eq!(received(&mut watcher), expected);
}

#[test]
fn every_call_that_numbers_is_refused() {
    let (mut publisher, _hub, _dispatcher) = inline_engine(Builder::new().last_commit(7));
    let kinds = [
        publisher.try_publish(put("k")).unwrap_err().kind(),
        publisher.publish_lossy(put("k")).unwrap_err().kind(),
        publisher.publish_transaction([]).unwrap_err().kind(),
        (publisher.publish_transaction_lossy([put("k")]).unwrap_err()).kind(),
        (block_on(publisher.publish_async(put("k"))).unwrap_err()).kind(),
        (publisher.reserve().unwrap().publish(put("k")).unwrap_err()).kind(),
        publisher.draft().put("k", "").publish().unwrap_err().kind(),
    ];
    assert_eq!(kinds, [MissingRevision; 7]);
    let committed = publisher.commit([put("k")], || Err("the closure has run"));
    assert!(matches!(
        committed,
        Err(CommitError::Publish(MissingRevision))
    ));
    assert_eq!(publisher.revision(), 7);
}

#[test]
fn store_declares_without_a_published_revision() {
    for declare in DECLARATIONS {
        let (mut publisher, _hub, _dispatcher) = inline_engine(Builder::new());
        declare(&mut publisher);
        let refused = publisher.publish(put("k")).unwrap_err();
        assert_eq!(refused.kind(), MissingRevision);
    }
}

#[test]
fn cancelled_publish_takes_no_index() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(0));
    let mut watcher = hub.watch("k").unwrap();
    drop(publisher.publish_async(put("expired")));
    drop(publisher.draft().put("expired", "").publish_async());
    publisher.publish_transactions([(1, [put("k")])]).unwrap();
    // The store may have committed this change, so the end is not a normal one.
    drop(publisher.publish_transaction_async([put("expired")]));
    drop(publisher);
    let expected = [Event(1), End(EndReason::Unpublished)];
    assert_eq!(received(&mut watcher), expected);
}

#[test]
fn changes_before_the_first_at_are_refused() {
    for revision in [1, 2] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        let mut draft = publisher.draft();
        draft.put("expired", "v").at(revision).put("k", "v");
        let refused = draft.publish().unwrap_err();
        assert_eq!(refused.kind(), MissingRevision);
        let changes = refused.into_input().into_iter().flat_map(|entry| entry.1);
        assert_eq!(Vec::from_iter(changes), [put("expired"), put("k")]);

        draft.put("expired", "v").rollback(None);
        draft.at(1).put("k", "v").publish().unwrap();
        assert_eq!(received(&mut watcher), [Event(1)]);
    }
}

#[test]
fn refused_draft_keeps_no_number_of_the_engine() {
    let builder = Builder::new().last_commit(10).sparse_revisions(true);
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    let refused = publisher.draft().delete("k").publish().unwrap_err();
    publisher
        .publish_transactions(refused.into_input())
        .unwrap_err();
    publisher.draft().delete("k").at(20).publish().unwrap_err();
    publisher.draft().at(20).delete("k").publish().unwrap();
    assert_eq!(received(&mut watcher), [Event(20)]);
}

struct EmptyLog;

impl Replay for EmptyLog {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let oldest = request.to + 1;
        Err(ReplayError::Compacted { oldest })
    }
}

#[test]
fn gaps_and_options_declare_nothing() {
    let calls: [fn(&mut Publisher); 5] = [
        |publisher| publisher.lost(5).unwrap(),
        |publisher| _ = publisher.resync(5, [put("k")]).unwrap(),
        |publisher| _ = publisher.resync(1, [put("k")]).unwrap(),
        |publisher| _ = publisher.commit([put("k")], || Err("")).unwrap_err(),
        |publisher| _ = publisher.draft().publish().unwrap(),
    ];
    for call in calls {
        let (mut publisher, _hub, _dispatcher) = inline_engine(Builder::new());
        call(&mut publisher);
        publisher.publish(put("k")).unwrap();
    }
    for builder in [
        Builder::new().start_revision(7),
        Builder::new().sparse_revisions(true),
        Builder::new().replay(EmptyLog),
        Builder::new().last_commit(7).same_limits(),
    ] {
        inline_engine(builder).0.publish(put("k")).unwrap();
    }
}

#[test]
fn store_may_number_after_the_engine() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    publisher.publish_transactions([(3, [put("k")])]).unwrap();
    assert_eq!(publisher.draft().publish().unwrap(), 3);
    assert_eq!(received(&mut watcher), [Event(1), Lag(2, 2), Event(3)]);
}

/// The store has committed revision 11, and has not published it yet.
fn read_within_first_commit(publisher: &Publisher) -> Step {
    let read = |_| Ok::<_, std::io::Error>(Snapshot::at(11));
    let (_mirror, mut driver) = Mirror::watch(&publisher.hub(), Selector::all(), read).unwrap();
    driver.step().unwrap()
}

#[test]
fn mirror_trusts_a_read_within_the_first_commit() {
    let (publisher, _hub, _dispatcher) = inline_engine(Builder::new().last_commit(10));
    let step = read_within_first_commit(&publisher);
    assert_eq!(step, Step::Loaded { revision: 11 });

    let (mut publisher, _hub, _dispatcher) = inline_engine(Builder::new().start_revision(10));
    publisher.draft().at(11);
    assert_eq!(read_within_first_commit(&publisher), step);
}
