//! The function `follow` of `docs/library/raft.md`, with a consumer that is killed and switches nodes.

include!("../support/snippets/follow_node.rs");

/// Runs the guide's function for other tests.
pub(crate) fn run(
    hub: &Hub,
    read: impl Fn() -> Result<Snapshot, Error>,
    saved: Option<(View, Bookmark)>,
    save: impl FnMut(&View, Bookmark) -> Result<(), Error>,
) -> Result<(), Error> {
    follow(hub, read, saved, save)
}

mod tests {
    use std::cell::RefCell;

    use fastrand::Rng;
    use kvwatch::{Builder, Change, Dispatcher, Publisher, Revision};
    use kvwatch_tests::{HANG, inline_engine, scaled};

    use super::*;

    #[test]
    fn guide_shows_this_function() {
        let function = include_str!("../support/snippets/follow_node.rs");
        assert!(include_str!("../../docs/library/raft.md").contains(function));
    }

    /// The cluster's log. Each entry creates a key and deletes an earlier one, so every missed change shows.
    fn entry(index: Revision) -> [Change; 2] {
        let expired = index.saturating_sub(2).to_string();
        [Change::put(index.to_string(), ""), Change::delete(expired)]
    }

    fn state(index: Revision) -> Snapshot {
        let mut state = Snapshot::at(0);
        for index in index.saturating_sub(1).max(1)..=index {
            state.apply(index, &entry(index));
        }
        state
    }

    fn keys(view: &View) -> Vec<Vec<u8>> {
        view.iter().map(|(key, _)| key.to_vec()).collect()
    }

    struct Node {
        publisher: Publisher,
        random: Rng,
        _dispatcher: Dispatcher,
    }

    impl Node {
        fn start(index: Revision, mut random: Rng) -> Self {
            let builder = Builder::new().epoch(1).last_commit(index).queue_capacity(2);
            let builder = builder.history_events([0, 6, 1000][random.usize(..3)]);
            let (publisher, _hub, _dispatcher) = inline_engine(builder);
            Self {
                publisher,
                random,
                _dispatcher,
            }
        }

        /// Applies some entries, or installs a snapshot.
        fn advance(&mut self) {
            let last = self.publisher.revision();
            let index = last + self.random.u64(1..6);
            match self.random.u8(..4) {
                0 => self.publisher.lost(index).unwrap(),
                1 => {
                    let old = keys(&state(last).into_view());
                    let new = keys(&state(index).into_view());
                    let gone = old.into_iter().filter(|key| !new.contains(key));
                    let puts = new.iter().map(|key| Change::put(key.clone(), ""));
                    let difference = gone.map(Change::delete).chain(puts);
                    self.publisher.resync(index, difference).unwrap();
                }
                _ => {
                    let entries = (last + 1..=index).map(|index| (index, entry(index)));
                    self.publisher.publish_transactions(entries).unwrap();
                }
            }
        }
    }

    /// Follows a node that starts near the saved bookmark. The node writes during each read and each save, and then
    /// shuts down, often right after a lag. The consumer may be killed before that.
    fn visit_node(random: &mut Rng, saved: &mut Option<(View, Bookmark)>) {
        let position = saved.as_ref().map_or(0, |saved| saved.1.revision);
        let start = position.saturating_add_signed(random.i64(-6..3));
        let node = RefCell::new(Node::start(start, random.fork()));
        let hub = node.borrow().publisher.hub();
        let advance = |node: &mut Node| {
            if hub.end_reason().is_none() {
                node.advance();
            }
        };
        let read = || {
            let node = &mut *node.borrow_mut();
            // The read may come from a leader that is ahead, or from a replica that is behind.
            let index = hub.revision().saturating_add_signed(node.random.i64(-2..4));
            advance(node);
            Ok(state(index))
        };
        let mut saves_left = random.u32(1..12);
        let is_killed = random.bool();
        let followed = follow(&hub, read, saved.clone(), |rows, bookmark| {
            assert_eq!(keys(rows), keys(&state(bookmark.revision).into_view()));
            *saved = Some((rows.clone(), bookmark));
            saves_left = saves_left.saturating_sub(1);
            let node = &mut *node.borrow_mut();
            // The receive must not block, because this thread is the node too.
            while hub.end_reason().is_none() && hub.revision() <= bookmark.revision {
                node.advance();
            }
            if saves_left > 0 {
                return Ok(());
            }
            advance(node);
            node.publisher.close(HANG)?;
            if is_killed {
                Err("killed".into())
            } else {
                Ok(())
            }
        });
        assert_eq!(followed.is_err(), is_killed && saves_left == 0);
        assert!(is_killed || saved.as_ref().unwrap().1.revision >= hub.revision());
    }

    #[test]
    fn saved_rows_are_the_state_at_their_bookmark() {
        for seed in 0..scaled(10_000) {
            let mut random = Rng::with_seed(seed);
            let mut saved = None;
            for _ in 0..8 {
                visit_node(&mut random, &mut saved);
            }
        }
    }
}
