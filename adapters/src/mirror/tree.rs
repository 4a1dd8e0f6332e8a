//! A persistent B+ tree of rows with byte keys.
//!
//! A clone shares its nodes with the original, and a change copies only the shared nodes on the path to its key.
//!
//! ```text
//!   branch     bounds           "f"         "p"
//!              children    │           │           │
//!   leaves              a b c e     f k m n     p q x        rows in place, without spare capacity
//! ```
//!
//! `rpds` allocates each entry and each node apart. `immutable-chunkmap` gives each leaf its full capacity, so its size
//! depends on the order of the keys. Neither can compare two versions without visiting the rows that they share.

mod cursor;
mod node;
mod slice;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

pub(super) use self::cursor::Cursor;
use self::cursor::Range;
pub(super) use self::node::Keyed;
use self::node::Node;

/// The first key of a range, and its exclusive end if it has one.
pub(super) type KeyRange<'a> = (&'a [u8], Option<Vec<u8>>);

#[derive(Clone)]
pub(super) struct Tree<R> {
    root: Arc<Node<R>>,
    len: usize,
}

impl<R: Keyed> Tree<R> {
    pub(super) fn new() -> Self {
        Self {
            root: Arc::new(Node::Leaf(Vec::new())),
            len: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&R> {
        self.root.get(key)
    }

    /// Inserts a row, or replaces the row with its key.
    pub(super) fn insert(&mut self, row: R) {
        let replaced = Arc::make_mut(&mut self.root).insert(row);
        self.len += usize::from(replaced.is_none());
        Node::rebalance_root(&mut self.root);
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<R> {
        // The removal of an absent key must copy no path.
        self.get(key)?;
        let removed = Arc::make_mut(&mut self.root).remove(key)?;
        self.len -= 1;
        Node::rebalance_root(&mut self.root);
        Some(removed)
    }

    /// A tree of the rows in these sorted, disjoint ranges. It shares all nodes except those at their edges.
    pub(super) fn slice<'a>(&self, ranges: impl Iterator<Item = KeyRange<'a>>) -> Self {
        let mut root = Self::new().root;
        for (start, end) in ranges {
            slice::extend(&mut root, &self.root, Some(start), end.as_deref());
        }
        let len = root.count_rows();
        Self { root, len }
    }

    pub(super) fn range(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Range<'_, R> {
        Range::new(&self.root, start, end)
    }

    /// A cursor over all rows, for either direction.
    pub(super) fn cursor(&self) -> Cursor<'_, R> {
        Cursor::new(&self.root)
    }

    /// A cursor that moves forward from this key.
    pub(super) fn seek(&self, key: &[u8]) -> Cursor<'_, R> {
        Cursor::seek(&self.root, key)
    }
}
