//! The apply task of `docs/library/raft.md`, on a store whose commit fails or hangs.

use std::future::pending;

use kvwatch::{Builder, Change, EndReason, Publisher, Revision, Selector};
use kvwatch_tests::{Received, put, received};
use tokio::sync::mpsc;

type Error = Box<dyn std::error::Error + Send + Sync>;

include!("../support/snippets/apply_task.rs");

/// A store that applies everything, but does not confirm index 9.
#[derive(Clone, Copy)]
enum Database {
    Failing,
    Hanging,
}

impl Database {
    async fn commit(&mut self, entries: &[(Revision, Vec<Change>)]) -> Result<(), Error> {
        self.install(entries[0].0).await
    }

    async fn install(&mut self, index: Revision) -> Result<(), Error> {
        match (index, self) {
            (9, Self::Failing) => Err("the disk is full".into()),
            (9, Self::Hanging) => pending().await,
            _ => Ok(()),
        }
    }
}

fn entry(index: Revision) -> Committed {
    Committed::Entries(vec![(index, vec![put("k")])])
}

/// Applies entry 1, a snapshot up to 7, entry 8 and `last`, and then cancels the task.
async fn run(database: Database, last: Committed) -> Vec<Received> {
    let (publisher, hub) = Builder::new().spawn().unwrap();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let (raft, committed) = mpsc::channel(1);
    let applying = tokio::spawn(apply(publisher, database, committed));
    for next in [entry(1), Committed::Snapshot(7), entry(8), last] {
        raft.send(next).await.unwrap();
    }
    // The paused clock advances only when the task has nothing left to do.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    applying.abort();
    hub.ended().await;
    received(&mut watcher)
}

/// The rest of the program runs as a doc test.
#[test]
fn guide_shows_this_task() {
    let task = include_str!("../support/snippets/apply_task.rs");
    assert!(include_str!("../../docs/library/raft.md").contains(task));
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_commit_ends_watchers_with_an_error() {
    use Received::{End, Event, Lag};
    let expected = [Event(1), Lag(2, 7), Event(8), End(EndReason::Unpublished)];
    for database in [Database::Failing, Database::Hanging] {
        assert_eq!(run(database, entry(9)).await, expected);
        assert_eq!(run(database, Committed::Snapshot(9)).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_leaves_no_write_in_doubt() {
    let received = run(Database::Failing, Committed::Snapshot(20)).await;
    let end = [Received::Lag(9, 20), Received::End(EndReason::ShutDown)];
    assert_eq!(received[3..], end);
}
