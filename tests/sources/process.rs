//! A running process of a source, and its consumers.

use fastrand::Rng;
use kvwatch::{EndReason, Hub, Revision};
use kvwatch_tests::checker::Complete;

use crate::ledger::Ledger;
use crate::options::Options;
use crate::replica::{Replica, Saved};
use crate::runner::PATIENCE;
use crate::store::Store;
use crate::watch::Watch;

pub(crate) struct Process {
    pub(crate) hub: Hub,
    pub(crate) options: Options,
    pub(crate) watches: Vec<Watch>,
    pub(crate) mirrors: Vec<Replica>,
    pub(crate) typed: Vec<Replica>,
}

impl Process {
    pub(crate) fn new(hub: Hub, options: Options) -> Self {
        Self {
            hub,
            options,
            watches: Vec::new(),
            mirrors: Vec::new(),
            typed: Vec::new(),
        }
    }

    /// Lets some consumers receive a little. The others fall behind.
    pub(crate) fn receive_some(&mut self, ledger: &Ledger, rng: &mut Rng) {
        for watch in &mut self.watches {
            (0..rng.u8(..6).saturating_sub(2)).for_each(|_| _ = watch.receive());
        }
        for replica in self.mirrors.iter_mut().chain(&mut self.typed) {
            (0..rng.u8(..5).saturating_sub(1)).for_each(|_| _ = replica.receive(Some(ledger)));
        }
    }

    /// Waits until the hub has dispatched every commit.
    pub(crate) fn wait_for(&self, ledger: &Ledger) {
        let reached = self.hub.wait_for(ledger.head(), *PATIENCE);
        reached.expect("the hub reaches the last commit");
    }

    /// Checks that every consumer catches up with the database. `is_lossless` forbids lags.
    pub(crate) fn rest(&mut self, source: &impl Store, ledger: &Ledger, is_lossless: bool) {
        self.wait_for(ledger);
        for watch in &mut self.watches {
            catch_up(watch, source, ledger, is_lossless);
        }
        for replica in self.mirrors.iter_mut().chain(&mut self.typed) {
            replica.assert_catches_up(ledger);
        }
    }

    /// Checks that every consumer gets what was published, and then its end. After a `restore`, readers of
    /// the database may see another history than the ledger's.
    pub(crate) fn end(&mut self, source: &impl Store, ledger: &Ledger, is_restored: bool) {
        for watch in &mut self.watches {
            watch.receive_up_to(Revision::MAX);
            watch.judge(source, ledger, Complete::UpTo(self.hub.revision()));
            let (name, end) = (&watch.trace.name, watch.trace.end());
            let is_right = match end {
                Some(EndReason::SourceReset) => true,
                end => end == Some(source.shutdown_reason()) && !is_restored,
            };
            assert!(is_right, "watcher {name} ends with {end:?}");
        }
        let ledger = (!is_restored).then_some(ledger);
        for mirror in &mut self.mirrors {
            mirror.assert_ends(ledger, true);
        }
        for typed in &mut self.typed {
            typed.assert_ends(ledger, false);
        }
    }

    /// Takes the bookmarks that were handed out since the last call.
    pub(crate) fn take_bookmarks(&mut self, ledger: &Ledger) -> Vec<Saved> {
        let mut bookmarks = vec![self.hub.bookmark()];
        for watch in &mut self.watches {
            let last = watch.bookmarks.last().copied();
            bookmarks.extend(std::mem::replace(
                &mut watch.bookmarks,
                Vec::from_iter(last),
            ));
        }
        let of_watchers = bookmarks.into_iter().map(|bookmark| Saved {
            bookmark,
            state: ledger.state_at(bookmark.revision),
            is_typed: false,
        });
        let replicas = self.mirrors.iter_mut().chain(&mut self.typed);
        let of_replicas = replicas.flat_map(|replica| std::mem::take(&mut replica.saved));
        of_watchers.chain(of_replicas).collect()
    }
}

/// Checks that a watcher of a hub at rest gets every commit.
pub(crate) fn catch_up(watch: &mut Watch, source: &impl Store, ledger: &Ledger, is_lossless: bool) {
    watch.receive_up_to(ledger.head());
    watch.judge(source, ledger, Complete::UpTo(ledger.head()));
    let (name, lags) = (&watch.trace.name, watch.trace.lags());
    assert_eq!(watch.trace.end(), None, "watcher {name} has ended early");
    assert!(
        !is_lossless || lags.is_empty(),
        "watcher {name} has needless lags: {lags:?}"
    );
}
