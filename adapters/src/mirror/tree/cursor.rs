//! Traversal of the tree in key order.

use std::ops::Bound;
use std::sync::Arc;
use std::{iter, ptr};

use super::node::{Keyed, Node, search};

/// The rows that were not visited yet. One cursor moves in only one direction.
pub(in crate::mirror) struct Cursor<'a, R> {
    /// The remaining children of each branch on the path to the current leaf.
    path: Vec<&'a [Arc<Node<R>>]>,
    /// The remaining rows of that leaf.
    rows: &'a [R],
}

impl<'a, R: Keyed> Cursor<'a, R> {
    pub(super) fn new(root: &'a Node<R>) -> Self {
        let mut cursor = Self {
            path: Vec::new(),
            rows: &[],
        };
        cursor.enter(root);
        cursor
    }

    pub(super) fn seek(mut node: &'a Node<R>, key: &[u8]) -> Self {
        let mut path = Vec::new();
        loop {
            match node {
                Node::Branch(branch) => {
                    let nth = branch.position(key);
                    path.push(&branch.children[nth + 1..]);
                    node = &branch.children[nth];
                }
                Node::Leaf(rows) => {
                    let (Ok(nth) | Err(nth)) = search(rows, key);
                    let rows = &rows[nth..];
                    return Self { path, rows };
                }
            }
        }
    }

    /// A cursor that moves backward from this key.
    fn seek_back(mut node: &'a Node<R>, key: &[u8]) -> Self {
        let mut path = Vec::new();
        loop {
            match node {
                Node::Branch(branch) => {
                    let nth = branch.position(key);
                    path.push(&branch.children[..nth]);
                    node = &branch.children[nth];
                }
                Node::Leaf(rows) => {
                    let rows = match search(rows, key) {
                        Ok(nth) => &rows[..=nth],
                        Err(nth) => &rows[..nth],
                    };
                    return Self { path, rows };
                }
            }
        }
    }

    /// The row that `next` will return.
    pub(in crate::mirror) fn peek(&mut self) -> Option<&'a R> {
        while self.rows.is_empty() {
            let node = self.next_node()?;
            self.enter(node);
        }
        self.rows.first()
    }

    pub(in crate::mirror) fn previous(&mut self) -> Option<&'a R> {
        while self.rows.is_empty() {
            match self.path.last_mut()?.split_off_last() {
                Some(node) => self.enter(node),
                None => _ = self.path.pop(),
            }
        }
        self.rows.split_off_last()
    }

    /// Moves both cursors forward while their next rows are in the same nodes.
    pub(in crate::mirror) fn skip_shared(&mut self, other: &mut Self) {
        while ptr::eq(self.rows, other.rows) || (self.rows.is_empty() && other.rows.is_empty()) {
            self.rows = &[];
            other.rows = &[];
            match (self.next_node(), other.next_node()) {
                (Some(ours), Some(theirs)) if ptr::eq(ours, theirs) => {}
                (Some(ours), Some(theirs)) => {
                    self.enter(ours);
                    other.enter(theirs);
                }
                (Some(ours), None) => return self.enter(ours),
                (None, Some(theirs)) => return other.enter(theirs),
                (None, None) => return,
            }
        }
    }

    fn next_node(&mut self) -> Option<&'a Node<R>> {
        loop {
            if let Some(node) = self.path.last_mut()?.split_off_first() {
                return Some(node);
            }
            self.path.pop();
        }
    }

    fn enter(&mut self, node: &'a Node<R>) {
        debug_assert!(self.rows.is_empty());
        match node {
            Node::Leaf(rows) => self.rows = rows,
            Node::Branch(branch) => self.path.push(&branch.children),
        }
    }
}

impl<'a, R: Keyed> Iterator for Cursor<'a, R> {
    type Item = &'a R;

    fn next(&mut self) -> Option<&'a R> {
        self.peek()?;
        self.rows.split_off_first()
    }
}

/// The rows between two bounds, for both directions.
pub(in crate::mirror) struct Range<'a, R> {
    front: Cursor<'a, R>,
    back: Cursor<'a, R>,
    /// The first and the last remaining row. Each cursor has passed its row.
    ends: Option<(&'a R, &'a R)>,
}

impl<'a, R: Keyed> Range<'a, R> {
    pub(super) fn new(root: &'a Node<R>, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Self {
        let mut front = match start {
            Bound::Included(key) | Bound::Excluded(key) => Cursor::seek(root, key),
            Bound::Unbounded => Cursor::new(root),
        };
        let mut back = match end {
            Bound::Included(key) | Bound::Excluded(key) => Cursor::seek_back(root, key),
            Bound::Unbounded => Cursor::new(root),
        };
        let first = front.find(|row| start != Bound::Excluded(row.key()));
        let last = iter::from_fn(|| back.previous()).find(|row| end != Bound::Excluded(row.key()));
        let ends = first
            .zip(last)
            .filter(|(first, last)| first.key() <= last.key());
        Self { front, back, ends }
    }
}

impl<'a, R: Keyed> Iterator for Range<'a, R> {
    type Item = &'a R;

    fn next(&mut self) -> Option<&'a R> {
        let (first, last) = self.ends.take()?;
        if !ptr::eq(first, last) {
            self.ends = self.front.next().map(|next| (next, last));
        }
        Some(first)
    }
}

impl<R: Keyed> DoubleEndedIterator for Range<'_, R> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (first, last) = self.ends.take()?;
        if !ptr::eq(first, last) {
            self.ends = self.back.previous().map(|previous| (first, previous));
        }
        Some(last)
    }
}
