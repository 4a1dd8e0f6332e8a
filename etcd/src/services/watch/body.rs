//! The responses of a watch stream as the body of an HTTP response.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use http_body::{Body, Frame};
use kvwatch::tokio::Turn;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

use super::chunks::Chunks;
use super::host::Host;
use super::stream::WatchStream;

/// Bytes of small responses that are sent together.
const ENOUGH: usize = 32 * 1024;

/// Bytes after which the task of the stream lets others run. Encoding them takes less than a millisecond.
/// The HTTP/2 server would otherwise go on until several hundred kilobytes wait.
const YIELD: usize = 64 * 1024;

/// The body, which ends with the stream's status.
///
/// It takes the place of tonic's, which copies every response into a buffer of its stream.
pub(crate) struct WatchBody<H> {
    stream: WatchStream<H>,
    /// Encoded responses that were not sent yet.
    chunks: Chunks,
    /// The bytes that were taken since the task let others run.
    taken: usize,
    needs_turn: bool,
    turn: Turn,
    /// The stream's last item, once there is one.
    end: Option<Status>,
    ended: bool,
}

impl<H> WatchBody<H> {
    pub(crate) fn new(stream: WatchStream<H>) -> Self {
        Self {
            stream,
            chunks: Chunks::default(),
            taken: 0,
            needs_turn: false,
            turn: Turn::default(),
            end: None,
            ended: false,
        }
    }
}

impl<H: Host> Body for WatchBody<H> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.taken >= YIELD {
            this.taken = 0;
            // The JSON gateway converts a large response while it takes the bytes.
            let has_rest = !this.chunks.is_empty() || !this.stream.outbox.is_empty();
            this.needs_turn = has_rest && this.stream.sends_backlog;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if this.needs_turn {
            ready!(this.turn.poll(cx));
            this.needs_turn = false;
        }
        while !this.ended && this.end.is_none() {
            if let Some(chunk) = this.chunks.pop(ENOUGH) {
                this.taken += chunk.len();
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
            match Pin::new(&mut this.stream).poll_next(cx) {
                Poll::Pending => {
                    this.taken = 0;
                    let rest = ready!(this.chunks.pop(0).map_or(Poll::Pending, Poll::Ready));
                    return Poll::Ready(Some(Ok(Frame::data(rest))));
                }
                Poll::Ready(Some(Ok(response))) => response.append_to(&mut this.chunks),
                Poll::Ready(Some(Err(status))) => this.end = Some(status),
                Poll::Ready(None) => this.end = Some(Status::ok("")),
            }
        }
        if let Some(chunk) = this.chunks.pop(0) {
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        this.ended = true;
        Poll::Ready(this.end.take().map(|status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers)?;
            Ok(Frame::trailers(trailers))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}
