//! The length of a file, known before its first byte is written.
//!
//! The first pages of a file name its last ones. To avoid writing it twice, the layout reserves the most pages
//! that the buckets can take, whatever the order of their elements. The rest become free pages.

use super::page::{ELEMENT, HEADER, PAGE};

/// The bytes from which a node is full. Each node reserves one spare page, so large nodes keep the file small.
const NODE_BYTES: usize = 64 * 1024;

/// The meta pages.
const FIRST_PAGES: u64 = 2;

/// The size of a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) elements: u64,
    /// Includes the headers of the elements.
    pub(crate) bytes: u64,
    longest_key: u64,
}

impl Extent {
    /// Counts a key and a value of these lengths.
    pub(crate) fn add(&mut self, key: usize, value: usize) {
        self.elements += 1;
        self.bytes += (ELEMENT + key + value) as u64;
        self.longest_key = self.longest_key.max(key as u64);
    }

    /// An upper bound of the pages of its tree. Every node of a level but the last is full and has two elements.
    fn most_pages(mut self, node_bytes: usize) -> u64 {
        let mut pages = 0;
        while self.elements > 0 {
            let nodes = (self.bytes / node_bytes as u64 + 1).min(self.elements.div_ceil(2));
            pages += (self.bytes + nodes * HEADER as u64) / PAGE as u64 + nodes;
            self.elements = if nodes == 1 { 0 } else { nodes };
            self.bytes = self.bytes.min(nodes * (ELEMENT as u64 + self.longest_key));
        }
        pages
    }
}

/// The places of the parts of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(super) node_bytes: usize,
    /// The first page after the trees and the free pages.
    pub(super) freelist: u64,
    /// The last page, which has the names of the buckets.
    pub(super) root: u64,
}

impl Layout {
    /// The layout of a file with these buckets.
    pub(crate) fn of(buckets: &[Extent]) -> Self {
        Self::with_nodes_of(NODE_BYTES, buckets)
    }

    pub(super) fn with_nodes_of(node_bytes: usize, buckets: &[Extent]) -> Self {
        let trees: u64 = buckets.iter().map(|it| it.most_pages(node_bytes)).sum();
        let freelist = FIRST_PAGES + trees;
        // It can list every page, after their count.
        let listed = HEADER as u64 + (trees + 1) * size_of::<u64>() as u64;
        Self {
            node_bytes,
            freelist,
            root: freelist + listed.div_ceil(PAGE as u64),
        }
    }

    pub(super) fn pages(self) -> u64 {
        self.root + 1
    }

    /// The length of the file in bytes.
    pub(crate) fn bytes(self) -> u64 {
        self.pages() * PAGE as u64
    }
}
