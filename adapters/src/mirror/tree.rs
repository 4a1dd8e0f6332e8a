//! A persistent B+ tree of rows with byte keys.
//!
//! A clone shares its nodes with the original, and a change copies only the shared nodes on the path to its key.
//!
//! ```text
//!   branch     separators       "f"         "p"
//!              children    │           │           │
//!   leaves              a b c e     f k m n     p q x        rows in place, without spare capacity
//! ```
//!
//! All leaves have the same depth. Each node but the root has [`MIN`] to [`MAX`] rows or children. A change may leave
//! a node outside that range, and its parent then splits or merges it.
//!
//! `rpds` allocates each entry and each node apart. `immutable-chunkmap` gives each leaf its full capacity, so its size
//! depends on the order of the keys. Neither can compare two versions without visiting the rows that they share.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;
use std::{iter, mem, ptr};

use smallvec::SmallVec;

/// Larger nodes take less memory per row, and longer to copy.
const MAX: usize = 23;
/// Well below half, so that an insert and a removal in turn do not split and merge each time.
const MIN: usize = 8;

/// A row of the tree. Copying a leaf clones all its rows.
pub(super) trait Keyed: Clone {
    fn key(&self) -> &[u8];
}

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
            extend_slice(&mut root, &self.root, Some(start), end.as_deref());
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

/// Adds the rows of `node` from `start` to before `end` to `slice`, whose keys must be lower. `None` is no bound.
///
/// A range consists of whole subtrees and at most two partial leaves. Joining these pieces from left to right copies
/// only the nodes along the seams.
fn extend_slice<R: Keyed>(
    slice: &mut Arc<Node<R>>,
    node: &Arc<Node<R>>,
    start: Option<&[u8]>,
    end: Option<&[u8]>,
) {
    if start.is_none() && end.is_none() {
        return Node::join(slice, Arc::clone(node));
    }
    match &**node {
        Node::Leaf(rows) => {
            let position = |key| search(rows, key).unwrap_or_else(|nth| nth);
            let rows = &rows[start.map_or(0, position)..end.map_or(rows.len(), position)];
            Node::join(slice, Arc::new(Node::Leaf(rows.to_vec())));
        }
        Node::Branch(branch) => {
            let first = start.map_or(0, |key| branch.position(key));
            let last = end.map_or(node.len() - 1, |key| branch.position(key));
            for nth in first..=last {
                let start = start.filter(|_| nth == first);
                let end = end.filter(|_| nth == last);
                extend_slice(slice, &branch.children[nth], start, end);
            }
        }
    }
}

/// A copy of a key. A clone would keep the row's value alive after its removal.
type Separator = SmallVec<[u8; 23]>;

impl Keyed for Separator {
    #[inline]
    fn key(&self) -> &[u8] {
        self
    }
}

#[derive(Clone)]
enum Node<R> {
    Leaf(Vec<R>),
    Branch(Branch<R>),
}

#[derive(Clone)]
struct Branch<R> {
    /// `separators[n]` is above all keys of child `n`, and above no key of the next child. Most copies of a branch share them.
    separators: Arc<[Separator]>,
    children: Vec<Arc<Node<R>>>,
}

#[derive(Clone, Copy)]
enum Edge {
    First,
    Last,
}

/// The position of a key, or the position at which it belongs.
fn search<R: Keyed>(rows: &[R], key: &[u8]) -> Result<usize, usize> {
    // The standard search avoids branches, so it waits for each cache miss in turn. Here, the CPU loads ahead.
    let mut range = 0..rows.len();
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        match rows[middle].key().cmp(key) {
            Ordering::Less => range.start = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => range.end = middle,
        }
    }
    Err(range.start)
}

impl<R: Keyed> Node<R> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(rows) => rows.len(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    /// Visits each leaf, but no row.
    fn count_rows(&self) -> usize {
        match self {
            Self::Leaf(rows) => rows.len(),
            Self::Branch(branch) => branch.children.iter().map(|child| child.count_rows()).sum(),
        }
    }

    fn height(&self) -> usize {
        match self {
            Self::Leaf(_) => 0,
            Self::Branch(branch) => 1 + branch.children[0].height(),
        }
    }

    fn first(&self) -> Option<&R> {
        match self {
            Self::Leaf(rows) => rows.first(),
            Self::Branch(branch) => branch.children[0].first(),
        }
    }

    fn get(&self, key: &[u8]) -> Option<&R> {
        match self {
            Self::Leaf(rows) => rows.get(search(rows, key).ok()?),
            Self::Branch(branch) => branch.children[branch.position(key)].get(key),
        }
    }

    /// Returns the replaced row.
    fn insert(&mut self, row: R) -> Option<R> {
        match self {
            Self::Leaf(rows) => match search(rows, row.key()) {
                Ok(nth) => Some(mem::replace(&mut rows[nth], row)),
                Err(nth) => {
                    insert_exact(rows, nth, row);
                    None
                }
            },
            Self::Branch(branch) => {
                let nth = branch.position(row.key());
                let replaced = Arc::make_mut(&mut branch.children[nth]).insert(row);
                branch.split_if_large(nth);
                replaced
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<R> {
        match self {
            Self::Leaf(rows) => {
                let removed = rows.remove(search(rows, key).ok()?);
                rows.shrink_to_fit();
                Some(removed)
            }
            Self::Branch(branch) => {
                let nth = branch.position(key);
                let removed = Arc::make_mut(&mut branch.children[nth]).remove(key);
                branch.merge_if_small(nth);
                removed
            }
        }
    }

    /// Adds or removes a level if the root needs it.
    fn rebalance_root(root: &mut Arc<Self>) {
        if root.len() > MAX {
            let (separator, upper) = Arc::make_mut(root).split();
            *root = Arc::new(Self::Branch(Branch {
                separators: Arc::new([separator]),
                children: vec![Arc::clone(root), Arc::new(upper)],
            }));
        } else if let Self::Branch(branch) = &**root
            && let [only] = &branch.children[..]
        {
            *root = Arc::clone(only);
        }
    }

    /// Appends a tree of any height, whose keys are above those of `root`.
    fn join(root: &mut Arc<Self>, upper: Arc<Self>) {
        let Some(first) = upper.first() else {
            return;
        };
        let separator = Separator::from(first.key());
        match root.height().cmp(&upper.height()) {
            _ if root.len() == 0 => *root = upper,
            Ordering::Greater => Arc::make_mut(root).graft(Edge::Last, separator, upper),
            Ordering::Less => {
                let lower = mem::replace(root, upper);
                Arc::make_mut(root).graft(Edge::First, separator, lower);
            }
            Ordering::Equal => {
                let smaller = usize::from(upper.len() < root.len());
                let mut branch = Branch {
                    separators: Arc::new([separator]),
                    children: vec![Arc::clone(root), upper],
                };
                branch.merge_if_small(smaller);
                *root = Arc::new(Self::Branch(branch));
            }
        }
        Self::rebalance_root(root);
    }

    /// Attaches a shorter tree at one edge. `separator` separates the keys of the two trees.
    fn graft(&mut self, edge: Edge, separator: Separator, tree: Arc<Self>) {
        let Self::Branch(branch) = self else {
            unreachable!("the taller tree is a branch");
        };
        let (outermost, new) = match edge {
            Edge::First => (0, 0),
            Edge::Last => (branch.children.len() - 1, branch.children.len()),
        };
        if branch.children[outermost].height() > tree.height() {
            Arc::make_mut(&mut branch.children[outermost]).graft(edge, separator, tree);
            branch.split_if_large(outermost);
        } else {
            branch.insert_separator(outermost, separator);
            insert_exact(&mut branch.children, new, tree);
            // A root may be smaller than `MIN`.
            branch.merge_if_small(new);
        }
    }

    /// Removes the upper half, and returns it with the separator between the halves.
    fn split(&mut self) -> (Separator, Self) {
        let half = self.len() / 2;
        match self {
            Self::Leaf(rows) => {
                let upper = split_exact(rows, half);
                (upper[0].key().into(), Self::Leaf(upper))
            }
            Self::Branch(branch) => {
                let separator = branch.separators[half - 1].clone();
                let upper = Branch {
                    separators: branch.separators[half..].into(),
                    children: split_exact(&mut branch.children, half),
                };
                branch.separators = branch.separators[..half - 1].into();
                (separator, Self::Branch(upper))
            }
        }
    }

    /// The inverse of [`split`](Self::split).
    fn append(&mut self, separator: Separator, upper: Self) {
        match (self, upper) {
            (Self::Leaf(rows), Self::Leaf(upper)) => {
                rows.reserve_exact(upper.len());
                rows.extend(upper);
            }
            (Self::Branch(branch), Self::Branch(upper)) => {
                branch.separators = [&branch.separators[..], &[separator], &upper.separators[..]]
                    .concat()
                    .into();
                branch.children.extend(upper.children);
            }
            _ => unreachable!("siblings have the same height"),
        }
    }
}

impl<R: Keyed> Branch<R> {
    /// The position of the child to which a key belongs.
    fn position(&self, key: &[u8]) -> usize {
        debug_assert_eq!(self.separators.len() + 1, self.children.len());
        match search(&self.separators, key) {
            Ok(nth) => nth + 1,
            Err(nth) => nth,
        }
    }

    fn insert_separator(&mut self, nth: usize, separator: Separator) {
        self.separators = [
            &self.separators[..nth],
            &[separator],
            &self.separators[nth..],
        ]
        .concat()
        .into();
    }

    fn split_if_large(&mut self, nth: usize) {
        if self.children[nth].len() > MAX {
            let (separator, upper) = Arc::make_mut(&mut self.children[nth]).split();
            self.insert_separator(nth, separator);
            insert_exact(&mut self.children, nth + 1, Arc::new(upper));
        }
    }

    fn merge_if_small(&mut self, nth: usize) {
        if self.children[nth].len() < MIN {
            // Every branch has at least two children.
            let lower = nth.saturating_sub(1);
            let separator = self.separators[lower].clone();
            self.separators = [&self.separators[..lower], &self.separators[lower + 1..]]
                .concat()
                .into();
            let upper = Arc::unwrap_or_clone(self.children.remove(lower + 1));
            Arc::make_mut(&mut self.children[lower]).append(separator, upper);
            self.split_if_large(lower);
        }
    }
}

fn insert_exact<T>(items: &mut Vec<T>, nth: usize, item: T) {
    items.reserve_exact(1);
    items.insert(nth, item);
}

fn split_exact<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let upper = items.split_off(at);
    // Allocators may ignore a request to shrink by half.
    let mut lower = Vec::with_capacity(at);
    lower.append(items);
    *items = lower;
    upper
}

/// The rows that were not visited yet. One cursor moves in only one direction.
pub(super) struct Cursor<'a, R> {
    /// The remaining children of each branch on the path to the current leaf.
    path: Vec<&'a [Arc<Node<R>>]>,
    /// The remaining rows of that leaf.
    rows: &'a [R],
}

impl<'a, R: Keyed> Cursor<'a, R> {
    fn new(root: &'a Node<R>) -> Self {
        let mut cursor = Self {
            path: Vec::new(),
            rows: &[],
        };
        cursor.enter(root);
        cursor
    }

    fn seek(mut node: &'a Node<R>, key: &[u8]) -> Self {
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
    pub(super) fn peek(&mut self) -> Option<&'a R> {
        while self.rows.is_empty() {
            let node = self.next_node()?;
            self.enter(node);
        }
        self.rows.first()
    }

    pub(super) fn previous(&mut self) -> Option<&'a R> {
        while self.rows.is_empty() {
            match self.path.last_mut()?.split_off_last() {
                Some(node) => self.enter(node),
                None => _ = self.path.pop(),
            }
        }
        self.rows.split_off_last()
    }

    /// Moves both cursors forward while their next rows are in the same nodes.
    pub(super) fn skip_shared(&mut self, other: &mut Self) {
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
pub(super) struct Range<'a, R> {
    front: Cursor<'a, R>,
    back: Cursor<'a, R>,
    /// The first and the last remaining row. Each cursor has passed its row.
    ends: Option<(&'a R, &'a R)>,
}

impl<'a, R: Keyed> Range<'a, R> {
    fn new(root: &'a Node<R>, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Self {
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
