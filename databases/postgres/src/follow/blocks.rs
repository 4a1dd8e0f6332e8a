//! A list that frees its memory while it is consumed.
//!
//! With a single vector, a large transaction would exist twice: as its writes, and as the changes made from them.

use std::collections::VecDeque;

const BLOCK: usize = 4096;

/// No block is empty.
#[derive(Debug)]
pub(super) struct Blocks<T> {
    blocks: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> Default for Blocks<T> {
    fn default() -> Self {
        Self {
            blocks: VecDeque::new(),
            len: 0,
        }
    }
}

impl<T> Blocks<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.blocks.iter().flatten()
    }

    pub(super) fn push(&mut self, item: T) {
        match self.blocks.back_mut() {
            Some(last) if last.len() < BLOCK => last.push_back(item),
            _ => self.blocks.push_back(VecDeque::from([item])),
        }
        self.len += 1;
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        let first = self.blocks.front_mut()?;
        let item = first.pop_front();
        if first.is_empty() {
            self.blocks.pop_front();
        }
        self.len -= 1;
        item
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        self.blocks.retain_mut(|block| {
            block.retain(&keeps);
            !block.is_empty()
        });
        self.len = self.blocks.iter().map(VecDeque::len).sum();
    }

    pub(super) fn truncate(&mut self, len: usize) {
        while self.len > len
            && let Some(mut last) = self.blocks.pop_back()
        {
            self.len -= last.len();
            if self.len < len {
                last.truncate(len - self.len);
                last.shrink_to(2 * last.len());
                self.blocks.push_back(last);
                self.len = len;
            }
        }
    }
}

#[cfg(test)]
impl<T> FromIterator<T> for Blocks<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut blocks = Self::default();
        items.into_iter().for_each(|item| blocks.push(item));
        blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_order_across_blocks() {
        for len in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK + 1] {
            let mut list = Blocks::from_iter(0..=2 * BLOCK);
            list.truncate(len);
            list.push(len);
            assert_eq!(list.len(), len + 1);
            assert!(list.iter().copied().eq(0..=len));
            assert!(std::iter::from_fn(|| list.pop_front()).eq(0..=len));
            assert!(list.is_empty() && list.blocks.is_empty());
        }
    }
}
