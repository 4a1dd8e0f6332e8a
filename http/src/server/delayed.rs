//! A body that sends comments until its stream is open, so that clients and proxies keep waiting.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// No empty line follows it. By the standard, that would clear the position of an `EventSource`.
const COMMENT: Bytes = Bytes::from_static(b":\n");
const COMMENT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) enum Delayed {
    /// Dropping the set cancels its one task.
    Opening(JoinSet<Body>, Interval),
    Open(Body),
}

impl Delayed {
    pub(super) fn new(opening: impl Future<Output = Body> + Send + 'static) -> Self {
        let mut comments = interval(COMMENT_INTERVAL);
        comments.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A client that stops reading stops the polls of its body, and the opening holds locks that all requests share.
        Self::Opening(JoinSet::from_iter([opening]), comments)
    }
}

impl http_body::Body for Delayed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        loop {
            match &mut *self {
                Self::Open(body) => return Pin::new(body).poll_frame(cx),
                Self::Opening(opening, comments) => {
                    let Poll::Ready(body) = opening.poll_join_next(cx) else {
                        ready!(comments.poll_tick(cx));
                        return Poll::Ready(Some(Ok(Frame::data(COMMENT))));
                    };
                    *self = Self::Open(body.and_then(Result::ok).unwrap_or_default());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn opens_unread_and_stops_when_dropped() {
        let (start, started) = oneshot::channel();
        let (held, released) = oneshot::channel::<()>();
        let body = Delayed::new(async move {
            let _held = held;
            start.send(()).unwrap();
            std::future::pending().await
        });
        started.await.unwrap();
        drop(body);
        released.await.unwrap_err();
    }
}
