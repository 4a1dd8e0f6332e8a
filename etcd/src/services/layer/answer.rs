//! The body of an answer, which keeps the answer's permit until the client has received it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http_body::Frame;
use tokio::task;
use tonic::Status;
use tonic::body::Body;

use crate::rules::AnswerPermit;

/// Bytes that are handed to the connection at a time. It takes the next piece when the client has
/// room for it, so the body lives as long as the client reads.
const PIECE: usize = 64 * 1024;

/// Marks a response that takes long to encode, because it has a megabyte or more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LargeAnswer;

/// Encodes a [large](LargeAnswer) answer on a thread that may block: other calls would wait meanwhile.
pub(super) async fn encode(mut body: Body) -> Result<AnswerBody, Status> {
    let encoding = task::spawn_blocking(move || {
        // A pending body is polled again by its reader.
        let mut cx = Context::from_waker(Waker::noop());
        let first = http_body::Body::poll_frame(Pin::new(&mut body), &mut cx);
        (body, first)
    });
    let (body, first) = encoding.await.map_err(|error| {
        tracing::error!(%error, "an answer could not be encoded");
        Status::internal("kvwatch: the answer could not be encoded")
    })?;
    let mut answer = AnswerBody::new(body);
    if let Poll::Ready(Some(first)) = first {
        answer.rest = first?.into_data().unwrap_or_default();
    }
    Ok(answer)
}

pub(super) struct AnswerBody {
    body: Body,
    /// The rest of the last frame.
    rest: Bytes,
    /// `None` once all bytes are taken. It is returned before the client can see the end of the
    /// answer and ask for the next one.
    permit: Option<Arc<AnswerPermit>>,
}

impl AnswerBody {
    pub(super) fn new(body: Body) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            permit: None,
        }
    }

    pub(super) fn with_permit(self, permit: Arc<AnswerPermit>) -> Self {
        permit.note_sending();
        let permit = Some(permit);
        Self { permit, ..self }
    }
}

impl http_body::Body for AnswerBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => {
                        self.permit = None;
                        return Poll::Ready(Some(Ok(trailers)));
                    }
                },
                end => return Poll::Ready(end),
            }
        }
        if let Some(permit) = &self.permit {
            permit.note_sending();
        }
        let length = self.rest.len().min(PIECE);
        let piece = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}
