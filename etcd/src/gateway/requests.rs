//! The body of a request: JSON comes in, and the messages of a gRPC call go out.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame;
use serde::de::DeserializeSeed;
use tonic::Status;

use super::methods::{Method, PREFIX};
use super::reader::Message;
use crate::error::RequestError;
use crate::services::PartialRequest;

/// Bytes from which on the text of an incomplete object is set aside as a block.
const BLOCK: usize = 16 * 1024;

/// The JSON objects of a body, each as a message with gRPC's prefix.
pub(super) struct Requests {
    body: Body,
    method: &'static Method,
    /// The start of a long object. One growing vector would leave gaps in the allocator's memory.
    blocks: Vec<Box<[u8]>>,
    /// The bytes of the blocks.
    in_blocks: usize,
    /// What has arrived behind the blocks and is not converted.
    text: Vec<u8>,
    object: ObjectEnd,
    /// The longest text of one object.
    most: usize,
    partial: PartialRequest,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// No object was converted yet.
    First,
    Next,
    Ended,
}

impl Requests {
    /// `most` is the length of the longest message that the services accept.
    pub(super) fn new(
        body: Body,
        method: &'static Method,
        most: usize,
        partial: PartialRequest,
    ) -> Self {
        Self {
            body,
            method,
            blocks: Vec::new(),
            in_blocks: 0,
            text: Vec::new(),
            object: ObjectEnd::default(),
            // Base64 takes a third more, and the rest is names.
            most: most.saturating_mul(2),
            partial,
            state: State::First,
        }
    }

    /// The next message, if its text is complete.
    fn take(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(end) = self.object.find(&self.text) else {
            if self.text.len() >= BLOCK && self.object.open > 0 {
                self.in_blocks += self.text.len();
                self.blocks.push(mem::take(&mut self.text).into());
                self.object.looked_at = 0;
            }
            return Ok(None);
        };
        let message = self.convert(end)?;
        self.text.drain(..end);
        if self.text.is_empty() {
            self.text = Vec::new();
        }
        self.object = ObjectEnd::default();
        self.partial.hold(self.text.capacity())?;
        // Whatever follows the request of a call with one request is not read, as in etcd.
        self.state = if self.method.takes_stream {
            State::Next
        } else {
            State::Ended
        };
        Ok(Some(message))
    }

    /// Converts the blocks, and the text up to `end`.
    fn convert(&mut self, end: usize) -> Result<Bytes, Status> {
        if self.blocks.is_empty() {
            return encode(self.method, &self.text[..end]);
        }
        let mut whole = Vec::with_capacity(mem::take(&mut self.in_blocks) + end);
        for block in mem::take(&mut self.blocks) {
            whole.extend_from_slice(&block);
        }
        whole.extend_from_slice(&self.text[..end]);
        encode(self.method, &whole)
    }

    fn hold(&mut self, data: &[u8]) -> Result<(), Status> {
        if self.in_blocks + self.text.len() + data.len() > self.most {
            return Err(RequestError::RequestTooLarge.into());
        }
        // A vector that grows by itself would double.
        if self.text.capacity() - self.text.len() < data.len() {
            self.text.reserve_exact(data.len().max(self.text.len() / 4));
        }
        self.text.extend_from_slice(data);
        Ok(())
    }

    fn end(&mut self) -> Result<Option<Bytes>, Status> {
        let is_first = self.state == State::First;
        self.state = State::Ended;
        if self.in_blocks > 0 || !self.text.trim_ascii().is_empty() {
            // Not complete: the error says what is missing.
            return self.convert(self.text.len()).map(Some);
        }
        // An empty body is an empty request.
        Ok((is_first && !self.method.takes_stream).then(|| Bytes::from_static(&[0; PREFIX])))
    }
}

impl http_body::Body for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        loop {
            if this.state == State::Ended {
                return Poll::Ready(None);
            }
            if let Some(message) = this.take()? {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            this.partial.hold(this.in_blocks + this.text.capacity())?;
            match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        this.hold(&data)?;
                    }
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(unread(&error)))),
                None => return Poll::Ready(this.end()?.map(|it| Ok(Frame::data(it)))),
            }
        }
    }
}

fn unread(error: &axum::Error) -> Status {
    Status::cancelled(format!("the request has not arrived whole: {error}"))
}

/// Converts one JSON object.
fn encode(method: &Method, text: &[u8]) -> Result<Bytes, Status> {
    let mut encoded = vec![0; PREFIX];
    let reader = Message {
        message: &method.input,
        out: &mut encoded,
    };
    let mut json = serde_json::Deserializer::from_slice(text);
    let read = reader.deserialize(&mut json).and_then(|()| json.end());
    read.map_err(|error| {
        let name = method.input.name();
        Status::invalid_argument(format!("the body is not the JSON of a {name}: {error}"))
    })?;
    let length = u32::try_from(encoded.len() - PREFIX);
    let length = length.map_err(|_| RequestError::RequestTooLarge)?;
    encoded[1..PREFIX].copy_from_slice(&length.to_be_bytes());
    Ok(encoded.into())
}

const NULL: &[u8] = b"null";

/// Looks for the end of a JSON object in text that arrives in parts.
#[derive(Debug, Default)]
struct ObjectEnd {
    looked_at: usize,
    /// How many objects and lists are open.
    open: usize,
    in_string: bool,
    after_backslash: bool,
}

impl ObjectEnd {
    /// The length of the text with the first object. `text` must begin with what it had before. Anything
    /// but an object or `null` ends at once, so that its conversion fails.
    fn find(&mut self, text: &[u8]) -> Option<usize> {
        for (at, byte) in text.iter().enumerate().skip(self.looked_at) {
            if self.in_string {
                match byte {
                    _ if self.after_backslash => self.after_backslash = false,
                    b'\\' => self.after_backslash = true,
                    b'"' => self.in_string = false,
                    _ => {}
                }
                continue;
            }
            match byte {
                b'{' | b'[' if self.open > 0 || *byte == b'{' => self.open += 1,
                b' ' | b'\t' | b'\r' | b'\n' => {}
                _ if self.open == 0 && text[at..].starts_with(NULL) => {
                    return Some(at + NULL.len());
                }
                _ if self.open == 0 && NULL.starts_with(&text[at..]) => {
                    self.looked_at = at;
                    return None;
                }
                _ if self.open == 0 => return Some(text.len()),
                b'"' => self.in_string = true,
                b'}' | b']' => {
                    self.open -= 1;
                    if self.open == 0 {
                        return Some(at + 1);
                    }
                }
                _ => {}
            }
        }
        self.looked_at = text.len();
        None
    }
}
