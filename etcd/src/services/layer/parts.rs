//! A message that arrived in several parts, read without a copy.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use super::messages::PREFIX;

/// The bytes of a message behind its prefix.
pub(super) struct Parts {
    /// None is empty.
    parts: VecDeque<Bytes>,
    remaining: usize,
}

impl Parts {
    /// Takes a whole message, with its prefix.
    pub(super) fn new(mut parts: VecDeque<Bytes>) -> Self {
        parts.retain(Buf::has_remaining);
        let remaining = parts.iter().map(Bytes::len).sum();
        let mut message = Self { parts, remaining };
        message.advance(PREFIX);
        message
    }
}

impl Buf for Parts {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| part)
    }

    fn advance(&mut self, mut length: usize) {
        self.remaining -= length;
        while let Some(part) = self.parts.front_mut() {
            if length < part.len() {
                return part.advance(length);
            }
            length -= part.len();
            self.parts.pop_front();
        }
    }
}
