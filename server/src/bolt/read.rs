//! Reading a file that anybody may have written or damaged.
//!
//! Memory and time are bounded by the file's length: a node lies within the file, its elements do not overlap,
//! and a tree visits no more pages than the file has.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::meta::{LENGTH, Meta};
use super::node::{Element, Header, elements};
use super::page::{BRANCH, HEADER, IS_BUCKET, LEAF};
use crate::error::AnyError;

/// The page sizes that systems have.
const PAGE_SIZES: [u32; 8] = [512, 1024, 2048, 4096, 8192, 16384, 32768, 65536];
/// More levels than any tree has.
const DEPTH: usize = 32;

/// Where a file is read from.
pub(crate) trait Source {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

impl Source for File {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }
}

/// Called with each key and its value.
pub(crate) type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> Result<(), AnyError> + 'v;

/// The same with the flags of each key.
type VisitFlags<'v> = dyn FnMut(u32, &[u8], &[u8]) -> Result<(), AnyError> + 'v;

/// A file to read.
pub(crate) struct Reader<'f> {
    file: &'f dyn Source,
    length: u64,
    meta: Meta,
}

/// A tree in the file.
#[derive(Debug)]
pub(crate) enum Bucket {
    /// The page where it begins.
    At(u64),
    /// Its only page.
    Inline(Vec<u8>),
}

impl<'f> Reader<'f> {
    /// Reads the start of a file with so many bytes.
    ///
    /// # Errors
    /// If it is not a file of bbolt, or its end is missing.
    pub(crate) fn open(file: &'f dyn Source, length: u64) -> Result<Self, AnyError> {
        let meta = newest_meta(file, length)?;
        let needed = meta.pages.checked_mul(meta.page_size.into());
        if needed.is_none_or(|needed| needed > length) {
            let pages = meta.pages;
            let error = format!("it is truncated: {length} bytes are left of {pages} pages");
            return Err(error.into());
        }
        Ok(Self { file, length, meta })
    }

    /// The buckets by name.
    pub(crate) fn buckets(&self) -> Result<BTreeMap<Vec<u8>, Bucket>, AnyError> {
        let mut buckets = BTreeMap::new();
        let mut add = |flags: u32, name: &[u8], value: &[u8]| {
            let bucket = (flags == IS_BUCKET).then(|| bucket(value)).flatten();
            let name = name.to_vec();
            let Some(bucket) = bucket else {
                return Err(format!("{} is not a bucket", name.escape_ascii()).into());
            };
            buckets.insert(name, bucket);
            Ok(())
        };
        Walk::new(self, &mut add).page(self.meta.root, DEPTH)?;
        Ok(buckets)
    }

    /// Calls `visit` with every key of a bucket, ascending.
    pub(crate) fn visit(&self, bucket: &Bucket, visit: &mut Visit<'_>) -> Result<(), AnyError> {
        let mut visit = |flags: u32, key: &[u8], value: &[u8]| match flags {
            0 => visit(key, value),
            _ => Err("a bucket of etcd holds another one".into()),
        };
        let mut walk = Walk::new(self, &mut visit);
        match bucket {
            Bucket::At(page) => walk.page(*page, DEPTH),
            Bucket::Inline(node) => walk.node(node, DEPTH),
        }
    }

    /// Reads the node that begins at a page, if there are so many pages left.
    fn read(&self, page: u64, pages_left: &Cell<u64>) -> Result<Vec<u8>, AnyError> {
        let damaged = || AnyError::from(format!("page {page} is damaged"));
        let size = u64::from(self.meta.page_size);
        if page >= self.meta.pages {
            return Err(damaged());
        }
        let mut node = Vec::new();
        self.read_on(page, &mut node, size as usize)?;
        let header = Header::decode(&node).ok_or_else(damaged)?;
        let span = u64::from(header.further) + 1;
        if header.page != page || span > self.meta.pages - page {
            return Err(damaged());
        }
        let length = usize::try_from(span * size)?;
        self.read_on(page, &mut node, header.table_end().min(length))?;
        // The elements must confirm the length before any memory is spent on it.
        let elements = elements(&node, header, length).ok_or_else(damaged)?;
        let used: usize = elements
            .iter()
            .map(|it| it.key.len() + it.value.len())
            .sum();
        if span > (header.table_end() + used) as u64 / size + 1 {
            return Err(damaged());
        }
        let left = pages_left.get().checked_sub(span);
        pages_left.set(left.ok_or("its pages are entangled")?);
        self.read_on(page, &mut node, length)?;
        Ok(node)
    }

    /// Reads more of the node at a page, until it has `length` bytes.
    fn read_on(&self, page: u64, node: &mut Vec<u8>, length: usize) -> Result<(), AnyError> {
        let start = node.len();
        if length > start {
            let reserved = node.try_reserve_exact(length - start);
            reserved.map_err(|_| format!("page {page} does not fit into memory"))?;
            node.resize(length, 0);
            let offset = page * u64::from(self.meta.page_size) + start as u64;
            self.file.read_at(offset, &mut node[start..])?;
        }
        Ok(())
    }

    /// Whether the file goes on, after its last page in use, with bytes that bbolt did not write.
    pub(crate) fn has_foreign_tail(&self) -> io::Result<bool> {
        let end = self.meta.pages * u64::from(self.meta.page_size);
        let mut number = [0; 8];
        if self.length - end >= number.len() as u64 {
            self.file.read_at(end, &mut number)?;
        }
        // A transaction that was not committed may have written the next page.
        Ok(![0, self.meta.pages].contains(&u64::from_le_bytes(number)))
    }
}

/// The newer one of the two meta pages that is whole.
fn newest_meta(file: &dyn Source, length: u64) -> Result<Meta, AnyError> {
    let mut newest: Option<Meta> = None;
    let offsets = [0].into_iter().chain(PAGE_SIZES);
    for offset in offsets.map(u64::from) {
        let mut page = [0; HEADER + LENGTH];
        if offset + page.len() as u64 > length {
            break;
        }
        file.read_at(offset, &mut page)?;
        let Some(meta) = Meta::decode(&page[HEADER..]) else {
            continue;
        };
        let is_placed = offset == 0 || offset == u64::from(meta.page_size);
        let is_newer = newest.is_none_or(|newest| newest.transaction <= meta.transaction);
        if is_placed && is_newer && PAGE_SIZES.contains(&meta.page_size) {
            newest = Some(meta);
        }
    }
    newest.ok_or_else(|| "it does not begin as a database of etcd does".into())
}

/// The bucket in the value of its name.
fn bucket(value: &[u8]) -> Option<Bucket> {
    let (root, rest) = value.split_first_chunk()?;
    let (_sequence, inline) = rest.split_first_chunk::<8>()?;
    Some(match u64::from_le_bytes(*root) {
        0 => Bucket::Inline(inline.to_vec()),
        root => Bucket::At(root),
    })
}

/// A way through a tree, in the order of its keys.
struct Walk<'w, 'f> {
    file: &'w Reader<'f>,
    pages_left: Cell<u64>,
    last_key: Option<Vec<u8>>,
    visit: &'w mut VisitFlags<'w>,
}

impl<'w, 'f> Walk<'w, 'f> {
    fn new(file: &'w Reader<'f>, visit: &'w mut VisitFlags<'w>) -> Self {
        Self {
            file,
            pages_left: Cell::new(file.meta.pages),
            last_key: None,
            visit,
        }
    }

    fn page(&mut self, page: u64, depth: usize) -> Result<(), AnyError> {
        let node = self.file.read(page, &self.pages_left)?;
        self.node(&node, depth)
            .map_err(|error| match error.downcast::<Malformed>() {
                Ok(_) => format!("page {page} is damaged").into(),
                Err(error) => error,
            })
    }

    fn node(&mut self, node: &[u8], depth: usize) -> Result<(), AnyError> {
        let header = Header::decode(node).ok_or(Malformed)?;
        let depth = depth.checked_sub(1).ok_or(Malformed)?;
        if ![BRANCH, LEAF].contains(&header.kind) {
            return Err(Malformed.into());
        }
        for Element { tag, key, value } in elements(node, header, node.len()).ok_or(Malformed)? {
            if header.kind == BRANCH {
                self.page(tag, depth)?;
                continue;
            }
            let key = &node[key];
            if self.last_key.as_deref().is_some_and(|last| last >= key) {
                return Err(Malformed.into());
            }
            (self.visit)(tag as u32, key, &node[value])?;
            let last = self.last_key.get_or_insert_default();
            last.clear();
            last.extend_from_slice(key);
        }
        Ok(())
    }
}

/// A node is not what bbolt writes.
#[derive(Debug, thiserror::Error)]
#[error("a page is damaged")]
struct Malformed;
