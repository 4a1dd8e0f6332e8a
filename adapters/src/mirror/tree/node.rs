//! The nodes of the tree, and their balance.
//!
//! All leaves have the same depth. Each node but the root has [`MIN`] to [`MAX`] rows or children. A change may leave
//! a node outside that range, and its parent then splits or merges it.

use std::cmp::Ordering;
use std::mem;
use std::sync::Arc;

use smallvec::SmallVec;

/// Larger nodes take less memory per row, and longer to copy.
pub(super) const MAX: usize = 23;
/// Well below half, so that an insert and a removal in turn do not split and merge each time.
pub(super) const MIN: usize = 8;

/// A row of the tree. Copying a leaf clones all its rows.
pub(in crate::mirror) trait Keyed: Clone {
    fn key(&self) -> &[u8];
}

/// A copy of a key. A clone would keep the row's value alive after its removal.
type Bound = SmallVec<[u8; 23]>;

impl Keyed for Bound {
    #[inline]
    fn key(&self) -> &[u8] {
        self
    }
}

#[derive(Clone)]
pub(super) enum Node<R> {
    Leaf(Vec<R>),
    Branch(Branch<R>),
}

#[derive(Clone)]
pub(super) struct Branch<R> {
    /// `bounds[n]` is above all keys of child `n`, and above no key of the next child. Most copies of a branch share them.
    bounds: Arc<[Bound]>,
    pub(super) children: Vec<Arc<Node<R>>>,
}

#[derive(Clone, Copy)]
enum Edge {
    First,
    Last,
}

/// The position of a key, or the position at which it belongs.
pub(super) fn search<R: Keyed>(rows: &[R], key: &[u8]) -> Result<usize, usize> {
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
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Leaf(rows) => rows.len(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    /// Visits each leaf, but no row.
    pub(super) fn count_rows(&self) -> usize {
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

    pub(super) fn get(&self, key: &[u8]) -> Option<&R> {
        match self {
            Self::Leaf(rows) => rows.get(search(rows, key).ok()?),
            Self::Branch(branch) => branch.children[branch.position(key)].get(key),
        }
    }

    /// Returns the replaced row.
    pub(super) fn insert(&mut self, row: R) -> Option<R> {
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

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<R> {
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
    pub(super) fn rebalance_root(root: &mut Arc<Self>) {
        if root.len() > MAX {
            let (bound, upper) = Arc::make_mut(root).split();
            *root = Arc::new(Self::Branch(Branch {
                bounds: Arc::new([bound]),
                children: vec![Arc::clone(root), Arc::new(upper)],
            }));
        } else if let Self::Branch(branch) = &**root
            && let [only] = &branch.children[..]
        {
            *root = Arc::clone(only);
        }
    }

    /// Appends a tree of any height, whose keys are above those of `root`.
    pub(super) fn join(root: &mut Arc<Self>, upper: Arc<Self>) {
        let Some(first) = upper.first() else {
            return;
        };
        let bound = Bound::from(first.key());
        match root.height().cmp(&upper.height()) {
            _ if root.len() == 0 => *root = upper,
            Ordering::Greater => Arc::make_mut(root).graft(Edge::Last, bound, upper),
            Ordering::Less => {
                let lower = mem::replace(root, upper);
                Arc::make_mut(root).graft(Edge::First, bound, lower);
            }
            Ordering::Equal => {
                let smaller = usize::from(upper.len() < root.len());
                let mut branch = Branch {
                    bounds: Arc::new([bound]),
                    children: vec![Arc::clone(root), upper],
                };
                branch.merge_if_small(smaller);
                *root = Arc::new(Self::Branch(branch));
            }
        }
        Self::rebalance_root(root);
    }

    /// Attaches a shorter tree at one edge. `bound` separates the keys of the two trees.
    fn graft(&mut self, edge: Edge, bound: Bound, tree: Arc<Self>) {
        let Self::Branch(branch) = self else {
            unreachable!("the taller tree is a branch");
        };
        let (outermost, new) = match edge {
            Edge::First => (0, 0),
            Edge::Last => (branch.children.len() - 1, branch.children.len()),
        };
        if branch.children[outermost].height() > tree.height() {
            Arc::make_mut(&mut branch.children[outermost]).graft(edge, bound, tree);
            branch.split_if_large(outermost);
        } else {
            branch.insert_bound(outermost, bound);
            insert_exact(&mut branch.children, new, tree);
            // A root may be smaller than `MIN`.
            branch.merge_if_small(new);
        }
    }

    /// Removes the upper half, and returns it with the bound between the halves.
    fn split(&mut self) -> (Bound, Self) {
        let half = self.len() / 2;
        match self {
            Self::Leaf(rows) => {
                let upper = split_exact(rows, half);
                (upper[0].key().into(), Self::Leaf(upper))
            }
            Self::Branch(branch) => {
                let bound = branch.bounds[half - 1].clone();
                let upper = Branch {
                    bounds: branch.bounds[half..].into(),
                    children: split_exact(&mut branch.children, half),
                };
                branch.bounds = branch.bounds[..half - 1].into();
                (bound, Self::Branch(upper))
            }
        }
    }

    /// The inverse of [`split`](Self::split).
    fn append(&mut self, bound: Bound, upper: Self) {
        match (self, upper) {
            (Self::Leaf(rows), Self::Leaf(upper)) => {
                rows.reserve_exact(upper.len());
                rows.extend(upper);
            }
            (Self::Branch(branch), Self::Branch(upper)) => {
                branch.bounds = [&branch.bounds[..], &[bound], &upper.bounds[..]]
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
    pub(super) fn position(&self, key: &[u8]) -> usize {
        debug_assert_eq!(self.bounds.len() + 1, self.children.len());
        match search(&self.bounds, key) {
            Ok(nth) => nth + 1,
            Err(nth) => nth,
        }
    }

    fn insert_bound(&mut self, nth: usize, bound: Bound) {
        self.bounds = [&self.bounds[..nth], &[bound], &self.bounds[nth..]]
            .concat()
            .into();
    }

    fn split_if_large(&mut self, nth: usize) {
        if self.children[nth].len() > MAX {
            let (bound, upper) = Arc::make_mut(&mut self.children[nth]).split();
            self.insert_bound(nth, bound);
            insert_exact(&mut self.children, nth + 1, Arc::new(upper));
        }
    }

    fn merge_if_small(&mut self, nth: usize) {
        if self.children[nth].len() < MIN {
            // Every branch has at least two children.
            let lower = nth.saturating_sub(1);
            let bound = self.bounds[lower].clone();
            self.bounds = [&self.bounds[..lower], &self.bounds[lower + 1..]]
                .concat()
                .into();
            let upper = Arc::unwrap_or_clone(self.children.remove(lower + 1));
            Arc::make_mut(&mut self.children[lower]).append(bound, upper);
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
