//! The follower's copy of the original rows, which shares its memory with the mirror.
//!
//! The follower needs the state after each transaction, and the mirror shows only some of them. Both therefore apply
//! the events, and would end up with all rows each. To avoid that, the copy regularly takes over a view of the mirror.

use std::collections::HashSet;

use kvwatch::Transaction;
use kvwatch::mirror::View;

/// The copy asks for a view after this many events. Each of them may have copied a leaf of the map.
const MAX_UNSHARED: usize = 1024;

pub(super) struct RowCopy {
    pub(super) view: View,
    /// A view of the mirror that the copy has not reached yet.
    ahead: Option<View>,
    /// The number of events since the last view of the mirror.
    unshared: usize,
}

impl RowCopy {
    pub(super) fn new(view: View) -> Self {
        Self {
            view,
            ahead: None,
            unshared: 0,
        }
    }

    /// Prepares for the next transaction. Returns whether to [offer](Self::offer) a view that contains it.
    pub(super) fn prepare(&mut self, next: &Transaction<'_>) -> bool {
        if let Some(view) = self.ahead.take_if(|view| view.revision() < next.revision()) {
            self.adopt(view, &HashSet::new());
        }
        self.unshared += next.iter().count();
        self.ahead.is_none() && self.unshared >= MAX_UNSHARED
    }

    pub(super) fn offer(&mut self, view: Option<View>) {
        self.ahead = view;
    }

    /// Advances to the state after a transaction, which changes these keys.
    pub(super) fn apply(&mut self, transaction: &Transaction<'_>, keys: &HashSet<&[u8]>) {
        if let Some(view) = self
            .ahead
            .take_if(|view| view.revision() == transaction.revision())
            && self.adopt(view, keys)
        {
            return;
        }
        transaction.iter().for_each(|event| self.view.apply(event));
    }

    /// Takes over a view if it differs only in these keys, and returns whether it has.
    ///
    /// A mirror that has read the store again may already show a migration. The follower publishes that as a
    /// difference from its copy, when the lag arrives.
    fn adopt(&mut self, view: View, keys: &HashSet<&[u8]>) -> bool {
        self.unshared = 0;
        let fits = view.missing() == self.view.missing()
            && view.diff(&self.view).all(|row| keys.contains(&row.key[..]));
        if fits {
            self.view = view;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use std::ptr;

    use kvwatch::mirror::Snapshot;
    use kvwatch::{Builder, Change, Selector};

    use super::*;

    /// Offers a state before the puts of `a` and `b` at revisions 1 and 3. Returns whether the copy ends up sharing it.
    fn shares(offered: &Snapshot) -> bool {
        let builder = Builder::new().sparse_revisions(true);
        let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
        let mut watcher = hub.watch(Selector::all()).unwrap();
        let mut copy = RowCopy::new(View::default());
        copy.offer(Some(offered.clone().into_view()));
        for (revision, key) in [(1, "a"), (3, "b")] {
            publisher
                .publish_transactions([(revision, [Change::put(key, "new")])])
                .unwrap();
            let batch = watcher.recv_batch().unwrap();
            let transaction = batch.transactions().next().unwrap();
            assert!(!copy.prepare(&transaction));
            copy.apply(&transaction, &HashSet::from([key.as_bytes()]));
            assert_eq!(copy.view.revision(), revision);
        }
        assert_eq!((copy.view.len(), copy.view.missing()), (2, None));
        ptr::eq(
            copy.view.get("a").unwrap().as_ptr(),
            offered.get("a").unwrap().as_ptr(),
        )
    }

    #[test]
    fn adopts_only_views_that_the_events_explain() {
        for (revision, keys) in [(1, &["a"][..]), (2, &["a"]), (3, &["a", "b"])] {
            let mut state = Snapshot::at(revision);
            state.extend(keys.iter().map(|key| (*key, "new")));
            assert!(shares(&state));
            let mut migrated = state.clone();
            migrated.insert("c", "unannounced");
            assert!(!shares(&migrated));
            state.set_missing(Some(Selector::all()));
            assert!(!shares(&state));
        }
    }
}
