//! The recipes of `docs/library/raft.md` for a node that restarts, and for a copy that was read on another node.

use std::sync::Arc;
use std::thread;

use futures::FutureExt as _;
use futures::executor::block_on;
use kvwatch::mirror::{Snapshot, StateEvent, View};
use kvwatch::{Backoff, Builder, Change, Hub, Lagged, Mirror, Revision, Selector, TryRecvError};
use kvwatch_tests::Received::Event;
use kvwatch_tests::{inline_engine, put, received};
use parking_lot::Mutex;

type Error = Box<dyn std::error::Error + Send + Sync>;

include!("../support/snippets/start_node.rs");
include!("../support/snippets/needs_read.rs");

#[derive(Clone)]
struct Database(Arc<Mutex<Snapshot>>);

impl Database {
    fn read(&self) -> Result<Snapshot, Error> {
        Ok(self.0.lock().clone())
    }
}

#[test]
fn guide_shows_these_recipes() {
    let guide = include_str!("../../docs/library/raft.md");
    assert!(guide.contains(include_str!("../support/snippets/start_node.rs")));
    assert!(guide.contains(include_str!("../support/snippets/needs_read.rs")));
}

/// The node had applied entry 100, and its database has kept only the entries up to 8.
#[test]
fn restarted_node_repeats_no_change() {
    let (mut publisher, hub) = Builder::new().epoch(1).start_revision(8).spawn().unwrap();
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
    let (publisher, hub) = Builder::new().epoch(1).start_revision(8).spawn().unwrap();
    let database = Database(Arc::new(Mutex::new(Snapshot::at(8))));
    drop(publisher);
    block_on(hand_out(hub, database, async { Ok(100) })).unwrap_err();
}

/// The leader's state. The key `dead` exists from revision 9 to 39.
fn leader_at(revision: Revision) -> View {
    let mut snapshot = Snapshot::at(revision);
    if (9..40).contains(&revision) {
        snapshot.insert("dead", "");
    }
    if revision >= 40 {
        snapshot.apply(revision, [&put("new")]);
    }
    snapshot.into_view()
}

/// The copy is read from the leader, while its watcher is on a follower at 8, which then installs a snapshot at 40.
#[test]
fn copy_from_the_leader_keeps_no_dead_key() {
    for knows_difference in [true, false] {
        for read_at in 8..=41 {
            let builder = Builder::new().epoch(1).start_revision(8);
            let (mut follower, hub, _dispatcher) = inline_engine(builder);
            let mut watcher = hub.watch(Selector::all()).unwrap();
            if knows_difference {
                follower.resync(40, [put("new")]).unwrap();
            } else {
                follower.lost(40).unwrap();
            }
            let mut copy = leader_at(read_at);
            let mut has_read = false;
            loop {
                match watcher.try_recv() {
                    Ok(event) if event.revision() > copy.revision() => copy.apply(event.as_ref()),
                    Err(TryRecvError::Lagged(lag)) if needs_read(lag, read_at) => {
                        copy = leader_at(41);
                        has_read = true;
                    }
                    Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                    Err(_) => break,
                }
            }
            assert_eq!(Vec::from_iter(&copy), Vec::from_iter(&leader_at(41)));
            let is_spared = read_at >= 40 || (knows_difference && read_at == 8);
            assert_eq!(has_read, !is_spared, "read at {read_at}");
        }
    }
}
