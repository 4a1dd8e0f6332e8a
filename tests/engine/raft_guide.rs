//! The recipe of `docs/library/raft.md` for a node that restarts.

use std::sync::Arc;
use std::thread;

use futures::FutureExt as _;
use futures::executor::block_on;
use kvwatch::mirror::{Snapshot, StateEvent};
use kvwatch::{Backoff, Builder, Change, Hub, Mirror, Revision, Selector};
use kvwatch_tests::Received::Event;
use kvwatch_tests::received;
use parking_lot::Mutex;

type Error = Box<dyn std::error::Error + Send + Sync>;

include!("../support/snippets/start_node.rs");

#[derive(Clone)]
struct Database(Arc<Mutex<Snapshot>>);

impl Database {
    fn read(&self) -> Result<Snapshot, Error> {
        Ok(self.0.lock().clone())
    }
}

#[test]
fn guide_shows_this_recipe() {
    let guide = include_str!("../../docs/library/raft.md");
    assert!(guide.contains(include_str!("../support/snippets/start_node.rs")));
}

/// The node had applied entry 100, and its database has kept only the entries up to 8.
#[test]
fn restarted_node_repeats_no_change() {
    let (mut publisher, hub) = Builder::new().epoch(1).last_commit(8).spawn().unwrap();
    let database = Database(Arc::new(Mutex::new(Snapshot::at(8))));
    let mut apply = |index: Revision| {
        let change = Change::put("k", index.to_string());
        database.0.lock().apply(index, [&change]);
        publisher.publish_transactions([(index, [change])]).unwrap();
    };
    let mut starting = Box::pin(hand_out(hub, database.clone(), async { Ok(100) }));
    for index in 9..=100 {
        assert!((&mut starting).now_or_never().is_none(), "at {index}");
        apply(index);
    }
    let (hub, mirror) = block_on(starting).unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let Ok(StateEvent::State(state)) = mirror.watch_state("k").unwrap().recv() else {
        panic!("the state comes first");
    };
    assert_eq!(state.get("k").unwrap(), "100");
    apply(101);
    assert_eq!(received(&mut watcher), [Event(101)]);
}

#[test]
fn stopped_node_hands_out_nothing() {
    let (publisher, hub) = Builder::new().epoch(1).last_commit(8).spawn().unwrap();
    let database = Database(Arc::new(Mutex::new(Snapshot::at(8))));
    drop(publisher);
    block_on(hand_out(hub, database, async { Ok(100) })).unwrap_err();
}
