//! Writing a file from its start to its end.

use bytes::BufMut;
use kvwatch_etcd::StoreError;

use super::layout::Layout;
use super::meta::Meta;
use super::node::{NewNode, put_header};
use super::page::{FREELIST, IS_BUCKET, LEAF, META, PAGE};

/// Takes the next bytes of a file.
pub(crate) type Output<'o> = dyn FnMut(&[u8]) -> Result<(), StoreError> + 'o;

/// Writes buckets and their keys, both in ascending order.
pub(crate) struct Writer<'o> {
    pages: Pages<'o>,
    /// The current bucket.
    name: Option<&'static str>,
    tree: Tree,
    /// The names of the buckets, which fit into one page.
    root: NewNode,
}

impl<'o> Writer<'o> {
    /// Begins a file.
    pub(crate) fn new(layout: Layout, output: &'o mut Output<'o>) -> Result<Self, StoreError> {
        let mut pages = Pages {
            output,
            layout,
            next: 0,
        };
        for transaction in 0..2 {
            let meta = Meta {
                page_size: PAGE as u32,
                root: layout.root,
                freelist: layout.freelist,
                pages: layout.pages(),
                transaction,
            };
            let mut header = Vec::new();
            put_header(&mut header, pages.next, META, 0, 0);
            pages.write(&header, &meta.encode())?;
        }
        Ok(Self {
            pages,
            name: None,
            tree: Tree::default(),
            root: NewNode::default(),
        })
    }

    /// Begins the next bucket.
    pub(crate) fn begin_bucket(&mut self, name: &'static str) -> Result<(), StoreError> {
        self.end_bucket()?;
        self.name = Some(name);
        Ok(())
    }

    /// Adds a key to the current bucket.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.tree.put(&mut self.pages, 0, 0, key, value)
    }

    fn end_bucket(&mut self) -> Result<(), StoreError> {
        let Some(name) = self.name.take() else {
            return Ok(());
        };
        let root = std::mem::take(&mut self.tree).finish(&mut self.pages)?;
        // The root and a sequence number. An empty bucket has its only page in its value.
        let mut value = root.unwrap_or_default().to_le_bytes().to_vec();
        value.extend([0; 8]);
        if root.is_none() {
            put_header(&mut value, 0, LEAF, 0, 0);
        }
        self.root.push(IS_BUCKET.into(), name.as_bytes(), &value);
        Ok(())
    }

    /// Ends the file.
    ///
    /// # Errors
    /// If the buckets are larger than the layout says.
    pub(crate) fn finish(mut self) -> Result<(), StoreError> {
        self.end_bucket()?;
        self.pages.write_freelist()?;
        self.pages.write_node(&self.root, true)?;
        if self.pages.next != self.pages.layout.pages() {
            return Err(StoreError::failed("the snapshot is larger than measured"));
        }
        Ok(())
    }
}

/// The pages of a file, numbered as they are written.
struct Pages<'o> {
    output: &'o mut Output<'o>,
    layout: Layout,
    next: u64,
}

impl Pages<'_> {
    /// Writes both parts, and zeros up to the end of the page.
    fn write(&mut self, head: &[u8], data: &[u8]) -> Result<(), StoreError> {
        let length = head.len() + data.len();
        let padded = length.next_multiple_of(PAGE);
        self.next += (padded / PAGE) as u64;
        (self.output)(head)?;
        (self.output)(data)?;
        (self.output)(&[0; PAGE][..padded - length])
    }

    /// Writes a node, and returns its page.
    fn write_node(&mut self, node: &NewNode, is_leaf: bool) -> Result<u64, StoreError> {
        let page = self.next;
        let (head, data) = node.encode(page, is_leaf);
        self.write(&head, data)?;
        Ok(page)
    }

    /// Writes the pages that the trees have left free, and their list.
    fn write_freelist(&mut self) -> Result<(), StoreError> {
        let Layout { freelist, root, .. } = self.layout;
        let free = self.next..freelist;
        let count = freelist.saturating_sub(self.next);
        let short_count = u16::try_from(count).unwrap_or(u16::MAX);
        let further = (root - freelist - 1) as u32;
        let mut list = Vec::new();
        put_header(&mut list, freelist, FREELIST, short_count, further);
        if short_count == u16::MAX {
            list.put_u64_le(count);
        }
        free.for_each(|page| list.put_u64_le(page));
        self.skip_to(freelist)?;
        self.write(&list, &[])?;
        self.skip_to(root)
    }

    fn skip_to(&mut self, page: u64) -> Result<(), StoreError> {
        (self.next..page).try_for_each(|_| self.write(&[0; PAGE], &[]))
    }
}

/// A tree whose keys arrive in order: of each level, only the last node is in memory.
#[derive(Default)]
struct Tree {
    /// The last nodes, leaves first.
    levels: Vec<NewNode>,
}

impl Tree {
    fn put(
        &mut self,
        pages: &mut Pages<'_>,
        level: usize,
        tag: u64,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreError> {
        if self.levels.len() == level {
            self.levels.push(NewNode::default());
        }
        if self.levels[level].is_full(pages.layout.node_bytes) {
            let page = pages.write_node(&self.levels[level], level == 0)?;
            let first = self.levels[level].first_key().to_vec();
            self.put(pages, level + 1, page, &first, &[])?;
            self.levels[level].clear();
        }
        self.levels[level].push(tag, key, value);
        Ok(())
    }

    /// Writes the rest, and returns the page of the root. `None` if the tree is empty.
    fn finish(self, pages: &mut Pages<'_>) -> Result<Option<u64>, StoreError> {
        let mut child: Option<(u64, NewNode)> = None;
        for mut node in self.levels {
            // Even a full branch takes its last child: bbolt panics on a branch with only one.
            if let Some((page, child)) = &child {
                node.push(*page, child.first_key(), &[]);
            }
            child = Some((pages.write_node(&node, child.is_none())?, node));
        }
        Ok(child.map(|root| root.0))
    }
}
