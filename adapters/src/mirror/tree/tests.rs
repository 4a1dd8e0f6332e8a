//! The tree beside a `BTreeMap`.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::{Bound, RangeBounds};

use super::{Keyed, MAX, MIN, Node, Tree};

type Row = ([u8; 2], u32);
type Model = BTreeMap<[u8; 2], Row>;

impl Keyed for Row {
    fn key(&self) -> &[u8] {
        &self.0
    }
}

/// Checks the balance, and returns the height.
fn height(node: &Node<Row>) -> usize {
    assert!(node.len() <= MAX);
    match node {
        Node::Leaf(rows) => {
            assert_eq!(rows.capacity(), rows.len());
            1
        }
        Node::Branch(branch) => {
            assert!(branch.children.iter().all(|child| child.len() >= MIN));
            let heights = BTreeSet::from_iter(branch.children.iter().map(|child| height(child)));
            assert_eq!(heights.len(), 1);
            1 + heights.first().unwrap()
        }
    }
}

fn assert_equal(tree: &Tree<Row>, model: &Model) {
    assert_eq!(tree.len(), model.len());
    assert!(tree.cursor().eq(model.values()));
    let mut cursor = tree.cursor();
    assert!(iter::from_fn(|| cursor.previous()).eq(model.values().rev()));
}

#[test]
fn clones_keep_their_rows_through_random_changes() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut tree = Tree::new();
    let mut model = Model::new();
    let mut clones = Vec::new();
    for percent_inserts in [100, 50, 0, 90] {
        for step in 0..15_000 {
            let key = random.u16(..).to_be_bytes();
            let later = model.range(key..).map(|(_, row)| row);
            assert!(tree.seek(&key).take(2).eq(later.clone().take(2)));
            assert_eq!(tree.get(&key), model.get(&key));
            if random.u8(..100) < percent_inserts {
                tree.insert((key, step));
                model.insert(key, (key, step));
            } else {
                let key = later.chain(model.values()).next().map_or(key, |row| row.0);
                assert_eq!(tree.remove(&key), model.remove(&key));
            }
            if step % 1000 == 50 {
                clones.push((tree.clone(), model.clone()));
            }
        }
    }
    for (tree, model) in &clones {
        assert_equal(tree, model);
    }
    let heights = BTreeSet::from_iter(clones.iter().map(|(tree, _)| height(&tree.root)));
    assert_eq!(Vec::from_iter(heights), [1, 2, 3, 4]);
}

#[test]
fn comparison_visits_only_the_changed_leaf() {
    let mut old = Tree::new();
    (0..5000_u16).for_each(|key| old.insert((key.to_be_bytes(), 0)));
    let mut new = old.clone();
    new.insert(([9, 9], 1));
    let (mut old, mut new) = (old.cursor(), new.cursor());
    let visited = Vec::from_iter(iter::from_fn(|| {
        old.skip_shared(&mut new);
        old.next().and(new.next())
    }));
    assert!(visited.len() <= MAX && visited.contains(&&([9, 9], 1)));
}

/// A tree of the even keys below `end`.
fn even_keys(end: u16) -> Tree<Row> {
    let mut tree = Tree::new();
    (0..end)
        .step_by(2)
        .for_each(|key| tree.insert((key.to_be_bytes(), 0)));
    tree
}

#[test]
fn ranges_run_in_both_directions() {
    let mut random = fastrand::Rng::with_seed(1);
    for size in [0, 5, 60, 1000] {
        let tree = even_keys(size);
        for _ in 0..300 {
            let keys = [(); 2].map(|()| random.u16(..=size).to_be_bytes());
            let [start, end] = keys.each_ref().map(|key| match random.u8(..3) {
                0 => Bound::Included(&key[..]),
                1 => Bound::Excluded(&key[..]),
                _ => Bound::Unbounded,
            });
            let rows = tree
                .cursor()
                .filter(|row| RangeBounds::<[u8]>::contains(&(start, end), row.key()));
            let mut expected = Vec::from_iter(rows).into_iter();
            let mut range = tree.range(start, end);
            for _ in 0..expected.len() + 2 {
                if random.bool() {
                    assert_eq!(range.next(), expected.next());
                } else {
                    assert_eq!(range.next_back(), expected.next_back());
                }
            }
        }
    }
}

#[test]
fn slices_are_balanced_and_searchable() {
    let mut random = fastrand::Rng::with_seed(1);
    for size in [0, 20, 200, 2000, 14_000] {
        let tree = even_keys(size);
        for _ in 0..60 {
            let count = random.choice([1, 2, 3, 4, 9, 80]).unwrap();
            let mut cuts = Vec::from_iter((0..count).map(|_| random.u16(..=size).to_be_bytes()));
            cuts.sort_unstable();
            let ranges = cuts
                .chunks(2)
                .map(|ends| (&ends[0][..], ends.get(1).map(Vec::from)));
            let slice = tree.slice(ranges);
            let rows = tree
                .cursor()
                .filter(|row| cuts.partition_point(|cut| *cut <= row.0) % 2 == 1);
            let model = Model::from_iter(rows.map(|row| (row.0, *row)));
            assert_equal(&slice, &model);
            assert!(height(&slice.root) <= 4);
            assert!(model.iter().all(|(key, row)| slice.get(key) == Some(row)));
        }
    }
}
