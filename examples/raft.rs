//! The apply path of a replicated store, and a client that moves to another node:
//! `cargo run -p kvwatch-examples --example raft`. The `raft_cluster` demo runs a real Raft cluster.

use std::collections::BTreeMap;
use std::error::Error;

use kvwatch::{Builder, Change, Publisher, RecvError, Revision, Selector, WatchOptions};

/// The same on every node, so that a bookmark from one node is valid on all of them.
const CLUSTER: u64 = 0x5eed;

type State = BTreeMap<&'static str, &'static str>;

struct StateMachine {
    state: State,
    publisher: Publisher,
}

impl StateMachine {
    /// Applies committed entries: their indexes, and what they put. Once all of it can be read, it is
    /// published, each entry as one transaction with its index as the revision.
    fn apply(&mut self, entries: &[(Revision, State)]) -> Result<(), Box<dyn Error>> {
        let puts = |state: &State| -> Vec<Change> {
            state
                .iter()
                .map(|(key, value)| Change::put(*key, *value))
                .collect()
        };
        self.state.extend(entries.iter().flat_map(|(_, puts)| puts));
        let applied = entries.iter().map(|(index, entry)| (*index, puts(entry)));
        self.publisher.publish_transactions(applied)?;
        Ok(())
    }

    /// Installs the leader's state, because the leader no longer has the entries that this node
    /// lacks. Publishes the difference.
    fn install_snapshot(&mut self, index: Revision, state: State) -> Result<(), Box<dyn Error>> {
        let gone = self.state.keys().filter(|key| !state.contains_key(*key));
        let gone = gone.map(|key| Change::delete(*key));
        let new = state
            .iter()
            .filter(|(key, value)| self.state.get(*key) != Some(value));
        let new = new.map(|(key, value)| Change::put(*key, *value));
        let difference: Vec<Change> = gone.chain(new).collect();
        self.state = state;
        self.publisher.resync(index, difference)?;
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let start = || -> Result<_, Box<dyn Error>> {
        let (publisher, hub) = Builder::new().epoch(CLUSTER).spawn()?;
        let state = State::new();
        Ok((StateMachine { state, publisher }, hub))
    };
    let ((mut one, hub_of_one), (mut two, hub_of_two)) = (start()?, start()?);
    let mut watcher = hub_of_one.watch(Selector::all())?;
    let entry = (1, State::from([("host", "a"), ("port", "80")]));
    one.apply(std::slice::from_ref(&entry))?;
    two.apply(&[entry])?;
    println!("node one: {:?}", watcher.recv_batch()?);

    // The client resumes on the other node, which has missed entries 2 to 8.
    let options = WatchOptions::new().after(watcher.bookmark());
    let mut watcher = hub_of_two.watch_with(Selector::all(), options)?;
    two.install_snapshot(9, State::from([("port", "443")]))?;
    match watcher.recv() {
        Err(RecvError::Lagged(missed)) => println!("node two: {missed}"),
        other => println!("no lag: {other:?}"),
    }
    println!("node two: {:?}", watcher.recv_batch()?);
    Ok(())
}
