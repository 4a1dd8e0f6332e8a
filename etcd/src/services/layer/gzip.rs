//! Decompresses a message, a piece at a time.

use std::collections::VecDeque;
use std::io::Read;

use bytes::buf::Reader;
use bytes::{Buf, Bytes};
use flate2::bufread::GzDecoder;
use tonic::Status;

use super::messages::PREFIX;
use super::parts::Parts;
use crate::error::RequestError;

/// Bytes that are decompressed before others have their turn. They take a fraction of a millisecond.
const PIECE: usize = 64 * 1024;

/// A message under way.
pub(super) struct Unpacking {
    packed: GzDecoder<Reader<Parts>>,
    /// With the prefix of a message that is not compressed.
    message: Vec<u8>,
    /// The bytes that the message may have.
    most: usize,
}

impl Unpacking {
    /// For a whole message, with its prefix.
    pub(super) fn new(message: VecDeque<Bytes>, most: usize) -> Self {
        Self {
            packed: GzDecoder::new(Parts::new(message).reader()),
            message: vec![0; PREFIX],
            most,
        }
    }

    /// The bytes of the message in memory.
    pub(super) fn held(&self) -> usize {
        self.message.capacity()
    }

    /// Goes on by one piece. Returns the message once it is whole.
    pub(super) fn step(&mut self) -> Result<Option<Bytes>, Status> {
        let before = self.message.len();
        // One byte more than allowed shows that there are more.
        let most = (PREFIX + self.most + 1 - before).min(PIECE);
        let read = self.packed.by_ref().take(most as u64);
        let read = { read }.read_to_end(&mut self.message);
        read.map_err(|error| {
            Status::internal(format!("a request cannot be decompressed as gzip: {error}"))
        })?;
        let length = self.message.len() - PREFIX;
        if length > self.most {
            return Err(RequestError::RequestTooLarge.into());
        }
        if self.message.len() - before == most {
            return Ok(None);
        }
        let mut message = std::mem::take(&mut self.message);
        message[1..PREFIX].copy_from_slice(&(length as u32).to_be_bytes());
        Ok(Some(message.into()))
    }
}
