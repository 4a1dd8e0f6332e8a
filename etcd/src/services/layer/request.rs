//! The body of a request, which counts the bytes that its messages hold in memory, and decompresses them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use tonic::Status;
use tonic::body::Body;

use super::gzip::Unpacking;
use super::kind::Kind;
use super::messages::{Messages, Taken};
use super::operations;
use super::parts::Parts;
use super::receipt::Receipt;
use crate::error::RequestError;
use crate::limits::Limits;
use crate::wire::etcdserverpb::RequestOp;

/// Bytes from which on a message is long. Most are shorter, arrive whole, and are not counted.
const LONG_MESSAGE: usize = 16 * 1024;

/// Bytes of a decoded operation, with the spare capacity of its vector.
const OPERATION: usize = 2 * size_of::<RequestOp>();

/// Operations that are not counted, so that a transaction of the usual size is not a long message.
const FEW_OPERATIONS: usize = 128;

pub(super) struct RequestBody {
    body: Body,
    kind: Kind,
    /// The bytes of the body that were not looked at.
    arrived: Bytes,
    messages: Messages,
    /// Whether messages may be compressed, and the most bytes that one may have then.
    gzip: bool,
    most: usize,
    most_operations: usize,
    unpacking: Option<Unpacking>,
    /// The only message of a request, until the body ends. tonic would wait for that with the decoded message,
    /// which can be many times larger.
    single: Option<VecDeque<Bytes>>,
    /// To be read next.
    ready: VecDeque<Bytes>,
    ended: bool,
    /// The bytes of the longest message so far. The decoder's buffer keeps that length for as long as the
    /// body lives: that of a stream, for hours.
    longest: usize,
    receipt: Arc<Receipt>,
}

impl RequestBody {
    pub(super) fn new(
        body: Body,
        kind: Kind,
        gzip: bool,
        limits: &Limits,
        receipt: Arc<Receipt>,
    ) -> Self {
        let most = limits.decoded_bytes();
        Self {
            body,
            kind,
            arrived: Bytes::new(),
            messages: Messages::new(most),
            gzip,
            most,
            most_operations: limits.decoded_operations(),
            unpacking: None,
            single: None,
            ready: VecDeque::new(),
            ended: false,
            longest: 0,
            receipt,
        }
    }

    /// Passes a whole message on, or begins to decompress it.
    fn take_whole(&mut self, message: VecDeque<Bytes>) -> Result<(), RequestError> {
        if self.gzip && self.messages.is_compressed() {
            self.unpacking = Some(Unpacking::new(message, self.most));
            return Ok(());
        }
        self.pass(message)
    }

    fn pass(&mut self, message: VecDeque<Bytes>) -> Result<(), RequestError> {
        let mut length: usize = message.iter().map(Bytes::len).sum();
        if self.kind == Kind::Txn && length > 2 * FEW_OPERATIONS {
            let operations = operations::count(Parts::new(message.clone()), self.most_operations);
            if operations > self.most_operations {
                return Err(RequestError::TooManyOperations);
            }
            length += operations.saturating_sub(FEW_OPERATIONS) * OPERATION;
        }
        if length >= LONG_MESSAGE {
            self.longest = self.longest.max(length);
        }
        if self.kind.has_one_message() {
            self.single = Some(message);
        } else {
            self.ready = message;
        }
        Ok(())
    }

    fn end(&mut self) {
        self.ended = true;
        // The reader refuses a message without its end.
        let rest = || self.messages.take_rest(Bytes::new());
        self.ready = self.single.take().unwrap_or_else(rest);
    }

    /// Counts what is in memory now.
    fn count(&mut self) -> Result<(), Status> {
        let unpacked = self.unpacking.as_ref().map_or(0, Unpacking::held);
        let held = self.messages.held().max(unpacked).max(self.longest);
        Ok(self.receipt.hold(held)?)
    }

    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(part) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(part))));
            }
            if let Some(unpacking) = &mut self.unpacking {
                let unpacked = unpacking.step()?;
                if let Some(message) = unpacked {
                    self.unpacking = None;
                    self.pass([message].into())?;
                } else {
                    cx.waker().wake_by_ref();
                }
                self.count()?;
                if self.unpacking.is_some() {
                    return Poll::Pending;
                }
                continue;
            }
            if !self.arrived.is_empty() {
                if self.single.is_some() {
                    return Poll::Ready(Some(Err(Status::internal(
                        "More than one request message.",
                    ))));
                }
                match self.messages.take(&mut self.arrived) {
                    Taken::Whole(message) => self.take_whole(message)?,
                    Taken::TooLong(_) if self.gzip && self.messages.is_compressed() => {
                        return Poll::Ready(Some(Err(RequestError::RequestTooLarge.into())));
                    }
                    Taken::TooLong(part) => {
                        // The reader refuses it by its length.
                        if self.kind != Kind::Forwarded {
                            RequestError::RequestTooLarge.log();
                        }
                        self.ready = part;
                    }
                    Taken::Part => {}
                }
                self.count()?;
                continue;
            }
            if self.ended {
                return Poll::Ready(None);
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.arrived = data,
                    Err(_) if self.single.is_some() => self.end(),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => self.end(),
            }
        }
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = self.poll_part(cx);
        if let Poll::Ready(Some(Err(status))) = &next
            && self.kind == Kind::Forwarded
        {
            self.receipt.refuse(status);
        }
        next
    }

    fn is_end_stream(&self) -> bool {
        let is_read = self.ready.is_empty() && self.arrived.is_empty() && self.unpacking.is_none();
        is_read && self.single.is_none() && self.messages.held() == 0 && self.body.is_end_stream()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        // A request that was forwarded is no longer in memory, however long its response takes.
        if self.kind == Kind::Forwarded {
            self.receipt.hold(0).expect("less is never refused");
        }
    }
}
