//! How watchers end after a publish that was cancelled or refused.

use std::time::Duration;

use kvwatch::errors::EndReason;
use kvwatch::mirror::{MirrorError, Snapshot, SnapshotRequest};
use kvwatch::source::{Sink, Update};
use kvwatch::{Builder, Change, Mirror, Publisher, RecvError, Revision, Watcher};

const LONG: Duration = Duration::from_secs(60);

fn entry(revision: Revision) -> (Revision, Vec<Change>) {
    (revision, vec![Change::put("k", "v")])
}

fn cancel(publisher: &mut Publisher) {
    drop(publisher.publish_transactions_async([entry(2)]));
}

fn started() -> (Publisher, Watcher) {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let watcher = hub.watch("k").unwrap();
    publisher.publish_transactions([entry(1)]).unwrap();
    (publisher, watcher)
}

fn show(name: &str, mut watcher: Watcher) {
    let items = watcher.iter().map(|item| match item {
        Ok(event) => event.revision().to_string(),
        Err(RecvError::Lagged(lag)) => format!("lag {}-{}", lag.first, lag.last),
        Err(RecvError::Closed(EndReason::Unpublished)) => "unpublished".to_owned(),
        Err(RecvError::Closed(_)) => "another error".to_owned(),
    });
    let items = items.collect::<Vec<_>>().join(", ");
    println!("{name}: {items}; bookmark {}", watcher.bookmark().revision);
}

fn after(name: &str, store: impl FnOnce(&mut Publisher)) {
    let (mut publisher, watcher) = started();
    store(&mut publisher);
    publisher.close(LONG).unwrap();
    show(name, watcher);
}

pub fn main() {
    println!("normal: {}", EndReason::Unpublished.is_normal());
    after("cancelled", cancel);
    after("a cancelled resync", |it| drop(it.resync_async(9, [])));
    after("a cancelled draft", |it| drop(it.draft().at(2).publish_async()));
    after("refused", |it| drop(it.publish_transactions([entry(3), entry(2)])));
    after("retried", |it| {
        cancel(it);
        it.publish_transactions([entry(2)]).unwrap();
    });
    after("reported", |it| {
        cancel(it);
        it.lost(2).unwrap();
    });
    after("rolled back", |it| {
        let mut draft = it.draft();
        drop(draft.at(2).publish_async());
        draft.rollback(2);
    });
    after("a dropped draft", |it| _ = it.draft().at(2));
    after("the engine's revision", |it| drop(it.publish_async(Change::delete("k"))));

    let (publisher, watcher) = started();
    let mut sink = Sink::new(publisher);
    drop(sink.apply_async(Update::Transactions(vec![entry(2)])));
    sink.apply(Update::Transactions(vec![entry(3)])).unwrap();
    drop(sink.apply_async(Update::Transactions(vec![entry(4)])));
    drop(sink);
    show("a source", watcher);

    let (mut publisher, watcher) = started();
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(1));
    let (_mirror, mut driver) = Mirror::watch(&publisher.hub(), "k", read).unwrap();
    cancel(&mut publisher);
    drop(publisher);
    show("a dropped publisher", watcher);
    println!("a mirror fails: {}", matches!(driver.run(), Err(MirrorError::Ended(EndReason::Unpublished))));
}
