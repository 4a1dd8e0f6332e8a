//! The programs of `docs/library/long-polls.md`, on nodes that restart and install snapshots.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use kvwatch::mirror::{Snapshot, StateEvent};
use kvwatch::{Bookmark, Builder, Bytes, Change, Hub, Mirror, Publisher, Revision};
use kvwatch_tests::{HANG, put};
use tokio::time::{pause, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
type Rows = BTreeMap<Bytes, Bytes>;

mod polls {
    use super::{Node, Rows};

    include!("../support/snippets/long_poll.rs");

    /// The future is `Send`, as a handler of axum or tonic must be.
    pub(super) fn request(
        node: &Node,
        seen: Option<Bookmark>,
    ) -> impl Future<Output = Result<(Bookmark, Option<Rows>)>> + Send {
        let read = move |revision| async move {
            let Some(mirror) = &node.mirror else {
                return Ok(node.rows());
            };
            let view = mirror.wait_for_async(revision).await?;
            let rows = view.iter().map(|(key, value)| (key.clone(), value.clone()));
            Ok(rows.collect())
        };
        long_poll(&node.hub, Selector::prefix("app/"), seen, read)
    }
}

mod locks {
    use super::Node;

    include!("../support/snippets/lock.rs");

    pub(super) fn acquire(node: &Node, owner: &str) -> impl Future<Output = Result<()>> + Send {
        lock(
            &node.hub,
            "lock",
            move || async move { node.try_lock(owner) },
        )
    }
}

mod mirrors {
    use std::future::ready;

    use super::Node;

    include!("../support/snippets/node_mirror.rs");

    /// The first read fails, so the mirror must retry.
    pub(super) fn start(node: Node) -> Mirror {
        let hub = node.hub.clone();
        let mut failure = Some("the store is unreachable".into());
        let read = move |_| ready(failure.take().map_or_else(|| Ok(node.snapshot()), Err));
        start_mirror(&hub, read).unwrap()
    }

    pub(super) async fn stream(mirror: &Mirror, seen: Bookmark) -> Result<StateWatcher> {
        follow(mirror, Selector::all(), seen).await
    }
}

/// A node of a replicated store.
#[derive(Clone)]
struct Node {
    hub: Hub,
    mirror: Option<Mirror>,
    state: Arc<Mutex<(Rows, Publisher)>>,
}

impl Node {
    fn start(rows: Rows, applied: Revision) -> Self {
        let builder = Builder::new().epoch(0x5eed).start_revision(applied);
        let (publisher, hub) = builder.spawn().unwrap();
        Self {
            hub,
            mirror: None,
            state: Arc::new(Mutex::new((rows, publisher))),
        }
    }

    fn with_mirror(self, is_wanted: bool) -> Self {
        let mirror = is_wanted.then(|| mirrors::start(self.clone()));
        Self { mirror, ..self }
    }

    fn stop(&self) {
        self.state.lock().unwrap().1.close(HANG).unwrap();
    }

    fn rows(&self) -> Rows {
        self.state.lock().unwrap().0.clone()
    }

    fn snapshot(&self) -> Snapshot {
        let (rows, publisher) = &*self.state.lock().unwrap();
        let mut snapshot = Snapshot::at(publisher.revision());
        snapshot.extend(rows.clone());
        snapshot
    }

    /// Applies one entry, which may change nothing.
    fn apply(&self, decide: impl FnOnce(&Rows) -> Option<Change>) -> Result<Rows> {
        let (rows, publisher) = &mut *self.state.lock().unwrap();
        let index = publisher.revision() + 1;
        let permit = publisher.reserve()?;
        let change = decide(rows);
        if let Some(change) = &change {
            match change.value() {
                Some(value) => rows.insert(change.key().clone(), value.clone()),
                None => rows.remove(change.key()),
            };
        }
        permit.publish_transactions([(index, change)])?;
        Ok(rows.clone())
    }

    fn write(&self, change: Change) {
        self.apply(|_| Some(change)).unwrap();
    }

    fn try_lock(&self, owner: &str) -> Result<bool> {
        let take = Change::put("lock", owner.to_owned());
        let rows = self.apply(|rows| (!rows.contains_key(take.key())).then_some(take))?;
        Ok(rows[&b"lock"[..]] == owner)
    }

    /// Installs an empty snapshot, ten entries ahead.
    fn install_snapshot(&self) {
        let (rows, publisher) = &mut *self.state.lock().unwrap();
        rows.clear();
        publisher.lost(publisher.revision() + 10).unwrap();
    }
}

/// A request that waits while `act` runs must return the node's rows. The next request must wait, and is cancelled.
async fn poll_through(node: &Node, seen: Bookmark, act: impl FnOnce()) -> Bookmark {
    let mut request = pin!(polls::request(node, Some(seen)));
    assert!(request.as_mut().now_or_never().is_none());
    act();
    let (seen, rows) = request.await.unwrap();
    assert_eq!(rows, Some(node.rows()));
    assert!(polls::request(node, Some(seen)).now_or_never().is_none());
    seen
}

#[test]
fn page_prints_these_programs() {
    let page = include_str!("../../docs/library/long-polls.md");
    for program in [
        include_str!("../support/snippets/long_poll.rs"),
        include_str!("../support/snippets/lock.rs"),
        include_str!("../support/snippets/node_mirror.rs"),
    ] {
        assert!(page.contains(&format!("```rust\n{program}```")));
    }
}

#[tokio::test]
async fn long_poll_survives_snapshots_and_restarts() {
    for has_mirror in [false, true] {
        let node = Node::start(Rows::new(), 0).with_mirror(has_mirror);
        node.write(put("app/a"));
        let (seen, rows) = polls::request(&node, None).await.unwrap();
        assert_eq!(rows, Some(node.rows()));
        let seen = poll_through(&node, seen, || node.write(put("app/b"))).await;
        let seen = poll_through(&node, seen, || node.install_snapshot()).await;

        // The client misses a write before a restart.
        node.write(put("app/c"));
        node.stop();
        assert!(polls::request(&node, Some(seen)).await.is_err());
        let node = Node::start(node.rows(), node.hub.revision()).with_mirror(has_mirror);
        let (seen, rows) = polls::request(&node, Some(seen)).await.unwrap();
        assert_eq!(rows, Some(node.rows()));

        // It switches to a node that is behind.
        let behind = Node::start(Rows::new(), seen.revision - 1).with_mirror(has_mirror);
        behind.write(put("app/c"));
        poll_through(&behind, seen, || behind.write(Change::delete("app/c"))).await;
        node.stop();
        behind.stop();
    }
}

#[tokio::test]
async fn long_poll_times_out_without_rows() {
    pause();
    let node = Node::start(Rows::new(), 0);
    let mut request = pin!(polls::request(&node, Some(node.hub.bookmark())));
    assert!(request.as_mut().now_or_never().is_none());
    node.write(put("other"));
    assert_eq!(request.await.unwrap(), (node.hub.bookmark(), None));
}

#[tokio::test]
async fn lock_survives_snapshots_restarts_and_cancellation() {
    // Shorter than the program's timer, which would hide a missed release.
    let before_retry = std::time::Duration::from_secs(29);
    let node = Node::start(Rows::new(), 0);
    locks::acquire(&node, "ada").await.unwrap();
    // Ada's response was lost, so she asks again.
    locks::acquire(&node, "ada").await.unwrap();
    assert!(locks::acquire(&node, "gone").now_or_never().is_none());

    let mut bob = pin!(locks::acquire(&node, "bob"));
    assert!(bob.as_mut().now_or_never().is_none());
    assert_eq!(node.hub.revision(), 4, "each request makes one attempt");
    // The release is hidden in a snapshot.
    node.install_snapshot();
    timeout(before_retry, bob).await.unwrap().unwrap();

    let mut eve = pin!(locks::acquire(&node, "eve"));
    assert!(eve.as_mut().now_or_never().is_none());
    node.stop();
    assert!(eve.await.is_err());
    let node = Node::start(node.rows(), node.hub.revision());
    let mut eve = pin!(locks::acquire(&node, "eve"));
    assert!(eve.as_mut().now_or_never().is_none());
    node.write(Change::delete("lock"));
    timeout(before_retry, eve).await.unwrap().unwrap();
    assert_eq!(node.rows()[&b"lock"[..]], "eve");
}

#[tokio::test]
async fn client_sees_no_older_state_on_another_node() {
    let node = Node::start(Rows::new(), 0).with_mirror(true);
    let mirror = node.mirror.as_ref().unwrap();
    mirror.wait_for_async(0).await.unwrap();
    let mut stream = pin!(mirrors::stream(mirror, "5eed-1".parse().unwrap()));
    assert!(stream.as_mut().now_or_never().is_none());
    node.write(put("a"));
    let first = stream.await.unwrap().recv_async().await.unwrap();
    assert!(matches!(first, StateEvent::State(view) if view.get("a").is_some()));

    // No node will reach the revision of a lost history.
    let restored = mirrors::stream(mirror, "dead-99".parse().unwrap());
    assert!(restored.now_or_never().unwrap().is_ok());
    node.stop();
}
