//! A stream that sends nothing from the revocation of its grant on.
//!
//! A grant is revoked *before* the revoking transaction is published, and each chunk is checked *after* it is encoded.
//! A chunk that passes therefore has no change, no state and no bookmark of that transaction or a later one.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame};
use kvwatch::Bookmark;

use super::stream::Stream;
use super::terms::Lease;
use crate::protocol::encode::Encoder;

pub(super) struct Leased {
    /// `None` after the revocation.
    pub(super) stream: Option<Stream>,
    pub(super) lease: Arc<dyn Lease>,
    /// The client's position, until it has got an event. A first event without an id would clear it.
    pub(super) position: Option<Bookmark>,
}

impl Body for Leased {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(stream).poll_frame(cx));
        let position = self.position.take();
        if frame.is_none() || !self.lease.is_revoked() {
            return Poll::Ready(frame);
        }
        self.stream = None;
        let mut end = Encoder::default();
        end.end("expired", position);
        Poll::Ready(Some(Ok(Frame::data(end.finish().into()))))
    }
}
