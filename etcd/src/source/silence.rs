//! The time since a member last sent bytes.
//!
//! On a slow link, one message of etcd can take longer than any fixed timeout: a backlog of 1 MB needs 10 s at
//! 100 kB/s. A retry would start that message over, so the source's timeouts count from the last received bytes.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Error};

/// A timer that received bytes restart. Clones share it.
///
/// To time one response, put a clone into the extensions of its request. Bytes count when the response is polled,
/// so poll the response before the timer.
#[derive(Clone)]
pub(super) struct Silence(Arc<Mutex<Instant>>);

impl Silence {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    fn restart(&self) {
        *self.0.lock() = Instant::now();
    }

    /// When the last bytes arrived, or else when the timer was created.
    pub(super) fn since(&self) -> std::time::Instant {
        self.0.lock().into_std()
    }

    /// Waits until no bytes have arrived for `limit`. Cancel safe.
    pub(super) async fn lasts(&self, limit: Duration) {
        loop {
            let since = *self.0.lock();
            sleep(limit.saturating_sub(since.elapsed())).await;
            if *self.0.lock() == since {
                return;
            }
        }
    }
}

/// A channel that restarts the [`Silence`] of each request.
#[derive(Clone)]
pub(super) struct TimedChannel {
    channel: Channel,
    /// The silence of all responses together.
    pub(super) silence: Silence,
}

impl TimedChannel {
    pub(super) fn new(channel: Channel) -> Self {
        let silence = Silence::new();
        Self { channel, silence }
    }
}

impl Service<Request<Body>> for TimedChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<Response<Body>, Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let of_request = request.extensions_mut().remove::<Silence>();
        let of_channel = self.silence.clone();
        let note_bytes = move |frame| {
            of_channel.restart();
            if let Some(silence) = &of_request {
                silence.restart();
            }
            frame
        };
        let response = self.channel.call(request);
        Box::pin(async {
            let response = response.await?;
            Ok(response.map(|body| Body::new(body.map_frame(note_bytes))))
        })
    }
}
