//! Finds the header blocks among the bytes that a client sends.
//!
//! Every other frame passes by its length and is not copied. A header block is changed in the
//! reader's buffer if it has arrived completely, and is held back until then if not.

use std::io;
use std::mem;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use super::hpack::Field;

/// The first bytes of every HTTP/2 connection.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The bytes in front of each frame's payload.
const HEAD: usize = 9;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;

const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;

/// The most bytes of padding in a frame.
const MAX_PADDING: usize = 255;

/// The most bytes and frames of a header block that is held back. A longer one passes unchanged: the
/// HTTP/2 server refuses it by itself.
const MAX_BYTES: usize = 32 * 1024;
const MAX_FRAMES: usize = 8;

/// The most bytes of another protocol per read. hyper doubles the buffer of an HTTP/1.1 connection whenever a read
/// fills it, up to 400 KiB that no limit counts.
const MAX_READ: usize = 30 * 1024;

/// Reads what a client sends, with each `:authority` replaced by a valid one.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    /// How many bytes of the preface have passed. The frames begin behind it.
    preface: usize,
    is_other_protocol: bool,
    /// How many of the next bytes belong to a frame that passes.
    passing: usize,
    /// The start of a frame that cannot pass before `missing` more bytes have arrived.
    held: Vec<u8>,
    missing: usize,
    /// Bytes to be read before all others.
    released: Bytes,
}

/// What to do with the frame that some bytes begin with.
enum Step {
    /// So many bytes pass, of which some may not have arrived.
    Pass(usize),
    /// So many bytes are a complete header block.
    Block(usize),
    /// It needs so many more bytes.
    Missing(usize),
}

impl FrameReader {
    pub(super) fn poll_read<R: AsyncRead + Unpin>(
        &mut self,
        io: &mut R,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_other_protocol {
            let mut part = ReadBuf::new(buf.initialize_unfilled_to(buf.remaining().min(MAX_READ)));
            ready!(Pin::new(io).poll_read(cx, &mut part))?;
            let length = part.filled().len();
            buf.advance(length);
            return Poll::Ready(Ok(()));
        }
        while self.released.is_empty() {
            if !self.held.is_empty() {
                ready!(self.poll_held(io, cx))?;
                continue;
            }
            let start = buf.filled().len();
            ready!(Pin::new(&mut *io).poll_read(cx, buf))?;
            let arrived = &mut buf.filled_mut()[start..];
            let is_end = arrived.is_empty();
            let passed = self.pass(arrived);
            buf.set_filled(start + passed);
            // A read without bytes would mean that the client has closed the connection.
            if is_end || passed > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        let length = self.released.len().min(buf.remaining());
        buf.put_slice(&self.released.split_to(length));
        Poll::Ready(Ok(()))
    }

    /// Reads more of what is held back, and nothing beyond.
    fn poll_held<R: AsyncRead + Unpin>(
        &mut self,
        io: &mut R,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut chunk = [0; 1024];
        let length = self.missing.min(chunk.len());
        let mut chunk = ReadBuf::new(&mut chunk[..length]);
        ready!(Pin::new(io).poll_read(cx, &mut chunk))?;
        let arrived = chunk.filled();
        self.held.extend_from_slice(arrived);
        self.missing -= arrived.len();
        if arrived.is_empty() {
            // The client has closed the connection within a frame.
            self.released = mem::take(&mut self.held).into();
        } else if self.missing == 0 {
            let mut bytes = mem::take(&mut self.held);
            let passed = self.pass(&mut bytes);
            bytes.truncate(passed);
            self.released = bytes.into();
        }
        Poll::Ready(Ok(()))
    }

    /// Changes the complete header blocks, and holds back what is not complete at the end. Returns
    /// how many bytes may be read.
    fn pass(&mut self, bytes: &mut [u8]) -> usize {
        let mut position = self.pass_preface(bytes);
        loop {
            let length = self.passing.min(bytes.len() - position);
            self.passing -= length;
            position += length;
            let rest = &mut bytes[position..];
            if rest.is_empty() {
                return position;
            }
            match Step::of(rest) {
                Step::Pass(length) => self.passing = length,
                Step::Block(length) => {
                    replace_authority(&mut rest[..length]);
                    self.passing = length;
                }
                Step::Missing(missing) => {
                    self.held.extend_from_slice(rest);
                    self.missing = missing;
                    return position;
                }
            }
        }
    }

    /// Passes what belongs to the preface, and everything if the client speaks another protocol. Returns
    /// where the frames begin.
    fn pass_preface(&mut self, bytes: &[u8]) -> usize {
        let missing = &PREFACE[self.preface..];
        let length = missing.len().min(bytes.len());
        if bytes[..length] == missing[..length] {
            self.preface += length;
            return length;
        }
        self.preface = PREFACE.len();
        self.passing = usize::MAX;
        self.is_other_protocol = true;
        0
    }
}

impl Step {
    fn of(bytes: &[u8]) -> Self {
        let mut end = 0;
        for frame in 0..MAX_FRAMES {
            let Some(head) = bytes.get(end..end + HEAD) else {
                return Self::Missing(end + HEAD - bytes.len());
            };
            let payload = payload_length(head);
            let kind = if frame == 0 { HEADERS } else { CONTINUATION };
            if head[3] != kind || end + HEAD + payload > MAX_BYTES {
                // The frames before this one pass as well.
                return Self::Pass(end + HEAD + payload);
            }
            end += HEAD + payload;
            if bytes.len() < end {
                return Self::Missing(end - bytes.len());
            }
            if head[4] & END_HEADERS != 0 {
                return Self::Block(end);
            }
        }
        Self::Pass(end)
    }
}

fn payload_length(head: &[u8]) -> usize {
    head[..3]
        .iter()
        .fold(0, |length, byte| length << 8 | usize::from(*byte))
}

/// The bytes of padding at the end of a HEADERS frame.
fn padding(frame: &[u8]) -> usize {
    match frame.get(HEAD) {
        Some(padding) if frame[4] & PADDED != 0 => (*padding).into(),
        _ => 0,
    }
}

/// Where a HEADERS frame has its part of the header block. Empty if the padding does not fit, which
/// the HTTP/2 server refuses.
fn part(frame: &[u8]) -> Range<usize> {
    let mut start = HEAD;
    if frame[4] & PADDED != 0 {
        start += 1;
    }
    if frame[4] & PRIORITY != 0 {
        start += 5;
    }
    let end = frame.len().saturating_sub(padding(frame));
    start.min(end)..end
}

/// Replaces the value of `:authority` in the frames of one header block, or removes it if it is
/// empty. The frames stay as long as they are: padding makes up for what is removed.
fn replace_authority(frames: &mut [u8]) {
    let (first, others) = frames.split_at_mut(HEAD + payload_length(frames));
    if !others.is_empty() {
        replace_in_parts(first, others);
        return;
    }
    let part = part(first);
    let block = &mut first[part.clone()];
    let Some(authority) = Field::authority(block) else {
        return;
    };
    if !authority.is_removable() {
        authority.overwrite(block);
        return;
    }
    let field = authority.bytes;
    if padding(first) + field.len() <= MAX_PADDING {
        first[part.clone()].copy_within(field.end.., field.start);
        pad(first, part.end, field.len());
    }
}

/// The same for a block of several frames, where a field may begin in one and end in another.
fn replace_in_parts(first: &mut [u8], others: &mut [u8]) {
    let part = part(first);
    let padding = padding(first);
    let mut parts = vec![&mut first[part.clone()]];
    let mut rest = others;
    while !rest.is_empty() {
        let (frame, following) = rest.split_at_mut(HEAD + payload_length(rest));
        parts.push(&mut frame[HEAD..]);
        rest = following;
    }
    let mut block = parts.concat();
    let Some(authority) = Field::authority(&block) else {
        return;
    };
    let mut removed = 0;
    if authority.is_removable() {
        removed = authority.bytes.len();
        // Only the first frame can have padding.
        if removed > part.len() || padding + removed > MAX_PADDING {
            return;
        }
        block.drain(authority.bytes);
    } else {
        authority.overwrite(&mut block);
    }
    let mut rest = &block[..];
    let mut free = removed;
    for part in parts {
        let (own, following) = rest.split_at(part.len() - mem::take(&mut free));
        part[..own.len()].copy_from_slice(own);
        rest = following;
    }
    if removed > 0 {
        pad(first, part.end, removed);
    }
}

/// Turns `length` bytes of a HEADERS frame, which are before `end`, into padding.
fn pad(frame: &mut [u8], end: usize, length: usize) {
    let start = end - length;
    if frame[4] & PADDED != 0 {
        frame[start..].fill(0);
        frame[HEAD] += length as u8;
    } else {
        // The length of the padding takes one of the bytes.
        frame.copy_within(HEAD..start, HEAD + 1);
        frame[start + 1..].fill(0);
        frame[HEAD] = length as u8 - 1;
        frame[4] |= PADDED;
    }
}

#[cfg(test)]
mod tests;
