//! A tree of some ranges of another tree.
//!
//! A range consists of whole subtrees and at most two partial leaves. Joining these pieces from left to right copies
//! only the nodes along the seams.

use std::sync::Arc;

use super::node::{Keyed, Node, search};

/// Adds the rows of `node` from `start` to before `end` to `slice`, whose keys must be lower. `None` is no bound.
pub(super) fn extend<R: Keyed>(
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
                extend(slice, &branch.children[nth], start, end);
            }
        }
    }
}
