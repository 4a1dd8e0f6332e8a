//! A client that keeps a copy of the keys it watches, and moves from node to node.

use kvwatch::{Event, RecvError, Revision, TryRecvError, WatchError, WatchOptions, Watcher};
use kvwatch_examples::raft_cluster::cluster::Node;
use kvwatch_examples::raft_cluster::state_machine::Store;
use kvwatch_tests::checker::{Complete, assert_kept};
use kvwatch_tests::record::{Item, Trace};
use kvwatch_tests::selector::NaiveSelector;

use super::history::{History, State};

/// The client and its present watcher.
pub(crate) struct Client {
    name: String,
    selector: NaiveSelector,
    queue: usize,
    /// The node that it is connected to.
    pub(crate) node: u64,
    store: Store,
    watcher: Watcher,
    trace: Trace,
    copy: State,
    /// The revision at which the store was read.
    read_at: Revision,
    /// The last revision of which `copy` has at least one event.
    applied: Revision,
    /// Its earlier watchers.
    finished: Vec<Finished>,
}

struct Finished {
    trace: Trace,
    store: Store,
    complete: Complete,
}

impl Client {
    /// Watches from now on, and then reads the store.
    pub(crate) fn connect(
        name: String,
        selector: NaiveSelector,
        queue: usize,
        (id, node): (u64, &Node),
    ) -> Self {
        let options = WatchOptions::new().capacity(queue).prev_value(true);
        let watcher = node.hub.watch_with(selector.to_selector(), options);
        let watcher = watcher.expect("the node runs");
        let trace = trace(&name, &selector, &watcher);
        let mut client = Self {
            name,
            selector,
            queue,
            node: id,
            store: node.store.clone(),
            watcher,
            trace,
            copy: State::new(),
            read_at: 0,
            applied: 0,
            finished: Vec::new(),
        };
        client.read_store();
        client
    }

    fn read_store(&mut self) {
        let state = self.store.state();
        self.read_at = state.revision();
        self.applied = self.read_at;
        self.copy = state.data;
        self.copy.retain(|key, _| self.selector.matches(key));
    }

    /// Receives at most this many events or lags.
    pub(crate) fn receive(&mut self, limit: u64) {
        for _ in 0..limit {
            let received = match self.watcher.try_recv() {
                Ok(event) => Ok(event),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Lagged(lagged)) => Err(RecvError::Lagged(lagged)),
                Err(TryRecvError::Closed(reason)) => Err(RecvError::Closed(reason)),
            };
            self.received(&received);
        }
    }

    /// Receives until the node has stopped.
    fn drain(&mut self) {
        loop {
            let received = self.watcher.recv();
            if !self.received(&received) {
                return;
            }
        }
    }

    fn received(&mut self, received: &Result<Event, RecvError>) -> bool {
        match received {
            Ok(event) if event.revision() > self.read_at => {
                self.applied = event.revision();
                match event.value_bytes() {
                    Some(value) => self.copy.insert(event.key_bytes(), value),
                    None => self.copy.remove(&event.key_bytes()),
                };
            }
            Err(RecvError::Lagged(lagged)) => {
                // A client that has moved within a transaction has a part of it, which nothing but a
                // read makes whole. So a difference heals only a copy without any event of the lag.
                let is_known = self.read_at >= lagged.last + u64::from(lagged.heals);
                let heals = lagged.heals && self.applied < lagged.first;
                if !is_known && !heals {
                    self.read_store();
                }
            }
            _ => {}
        }
        self.trace.received(received, &self.watcher)
    }

    /// Goes on at another node, or at the same node after its restart, where it has left off.
    pub(crate) fn move_to(&mut self, (id, node): (u64, &Node), has_stopped: bool) {
        let mut complete = Complete::No;
        if has_stopped {
            self.drain();
            complete = Complete::UpTo(self.store.state().revision());
        }
        let bookmark = self.watcher.bookmark();
        let options = WatchOptions::new().capacity(self.queue).prev_value(true);
        let selector = self.selector.to_selector();
        let resumed = node
            .hub
            .watch_with(&selector, options.clone().after(bookmark));
        let (watcher, requested_start) = match resumed {
            Ok(watcher) => (watcher, Some(bookmark.revision + 1)),
            Err(WatchError::Compacted { .. }) => (
                node.hub
                    .watch_with(&selector, options)
                    .expect("the node runs"),
                None,
            ),
            Err(error) => panic!("{}: {error}", self.name),
        };
        let mut trace = trace(&self.name, &self.selector, &watcher);
        trace.requested_start = requested_start;
        self.node = id;
        self.watcher = watcher;
        self.finished.push(Finished {
            trace: std::mem::replace(&mut self.trace, trace),
            store: std::mem::replace(&mut self.store, node.store.clone()),
            complete,
        });
        if requested_start.is_none() {
            self.read_store();
        }
    }

    /// Receives the rest, after the cluster has stopped. Checks the promises, and the copy.
    pub(crate) fn finish(mut self, history: &History) {
        self.drain();
        let last = self.store.state().revision();
        let mut expected = history.states[last as usize].clone();
        expected.retain(|key, _| self.selector.matches(key));
        self.finished.push(Finished {
            trace: self.trace,
            store: self.store,
            complete: Complete::UpTo(last),
        });
        for finished in &self.finished {
            assert_kept(
                &history.log(&finished.store),
                &finished.trace,
                finished.complete,
            );
        }
        let received = || {
            let traces = self.finished.iter().map(|finished| &finished.trace);
            let items = traces.flat_map(|trace| &trace.items);
            let received = items.filter(|item| !matches!(item, Item::Progress(_)));
            received.fold(String::new(), |all, item| format!("{all}\n{item:?}"))
        };
        assert_eq!(self.copy, expected, "{}: {}", self.name, received());
    }
}

fn trace(name: &str, selector: &NaiveSelector, watcher: &Watcher) -> Trace {
    let mut trace = Trace::new(name, selector.clone(), watcher);
    trace.prev = true;
    trace
}
