//! One node of a tree, while it is written and as it is read.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::page::{BRANCH, ELEMENT, HEADER, LEAF, PAGE};

/// A node that elements are added to, in the order of their keys.
#[derive(Debug, Default)]
pub(super) struct NewNode {
    elements: Vec<NewElement>,
    /// The keys and values.
    data: Vec<u8>,
}

#[derive(Debug)]
struct NewElement {
    /// The flags in a leaf, the child's page in a branch.
    tag: u64,
    key: u32,
    value: u32,
}

impl NewNode {
    /// Whether the elements take so many bytes. With fewer than two, a tree would never narrow to a root.
    pub(super) fn is_full(&self, bytes: usize) -> bool {
        self.elements.len() >= 2 && self.elements.len() * ELEMENT + self.data.len() >= bytes
    }

    pub(super) fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
    }

    pub(super) fn push(&mut self, tag: u64, key: &[u8], value: &[u8]) {
        self.elements.push(NewElement {
            tag,
            key: key.len() as u32,
            value: value.len() as u32,
        });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    pub(super) fn first_key(&self) -> &[u8] {
        let length = self.elements.first().map_or(0, |first| first.key as usize);
        &self.data[..length]
    }

    /// The header and the elements, and the data behind them.
    pub(super) fn encode(&self, page: u64, is_leaf: bool) -> (Vec<u8>, &[u8]) {
        let head = HEADER + self.elements.len() * ELEMENT;
        let pages = (head + self.data.len()).div_ceil(PAGE);
        let mut bytes = Vec::with_capacity(head);
        put_header(
            &mut bytes,
            page,
            if is_leaf { LEAF } else { BRANCH },
            self.elements.len() as u16,
            pages as u32 - 1,
        );
        let mut data = head;
        for element in &self.elements {
            // Counted from the element itself.
            let position = (data - bytes.len()) as u32;
            data += (element.key + element.value) as usize;
            if is_leaf {
                bytes.put_u32_le(element.tag as u32);
                bytes.put_u32_le(position);
                bytes.put_u32_le(element.key);
                bytes.put_u32_le(element.value);
            } else {
                bytes.put_u32_le(position);
                bytes.put_u32_le(element.key);
                bytes.put_u64_le(element.tag);
            }
        }
        (bytes, &self.data)
    }
}

pub(super) fn put_header(bytes: &mut Vec<u8>, page: u64, kind: u16, count: u16, further: u32) {
    bytes.put_u64_le(page);
    bytes.put_u16_le(kind);
    bytes.put_u16_le(count);
    bytes.put_u32_le(further);
}

/// The start of a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) page: u64,
    pub(super) kind: u16,
    pub(super) count: u16,
    /// How many pages follow that belong to this one.
    pub(super) further: u32,
}

impl Header {
    /// The bytes of the header and the table of elements.
    pub(super) fn table_end(self) -> usize {
        HEADER + usize::from(self.count) * ELEMENT
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            page: bytes.try_get_u64_le().ok()?,
            kind: bytes.try_get_u16_le().ok()?,
            count: bytes.try_get_u16_le().ok()?,
            further: bytes.try_get_u32_le().ok()?,
        })
    }
}

/// An element of a node, with the places of its key and its value in the node.
#[derive(Debug)]
pub(super) struct Element {
    /// The flags in a leaf, the child's page in a branch.
    pub(super) tag: u64,
    pub(super) key: Range<usize>,
    pub(super) value: Range<usize>,
}

/// The elements of a node that begins with `start`. `None` if they do not fit into `length` bytes beside each
/// other.
pub(super) fn elements(start: &[u8], header: Header, length: usize) -> Option<Vec<Element>> {
    let mut table = start.get(HEADER..header.table_end())?;
    let mut free = length.checked_sub(header.table_end())?;
    let mut elements = Vec::with_capacity(header.count.into());
    for nth in 0..usize::from(header.count) {
        let (tag, position, key, value) = if header.kind == LEAF {
            let flags = table.get_u32_le();
            let [position, key, value] = [(); 3].map(|()| table.get_u32_le() as usize);
            (flags.into(), position, key, value)
        } else {
            let [position, key] = [(); 2].map(|()| table.get_u32_le() as usize);
            (table.get_u64_le(), position, key, 0)
        };
        let bytes = key.checked_add(value)?;
        free = free.checked_sub(bytes)?;
        let start = (HEADER + nth * ELEMENT).checked_add(position)?;
        let end = start.checked_add(bytes).filter(|end| *end <= length)?;
        elements.push(Element {
            tag,
            key: start..start + key,
            value: start + key..end,
        });
    }
    Some(elements)
}
