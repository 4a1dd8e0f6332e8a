//! The signs that a client still uses its connection.

use std::future::pending;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep_until};

#[derive(Debug)]
pub(super) struct Activity {
    /// When the client last sent bytes, or read enough to unblock a write.
    progress: Mutex<Instant>,
    has_request: AtomicBool,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self {
            progress: Mutex::new(Instant::now()),
            has_request: AtomicBool::new(false),
        }
    }

    fn note_progress(&self) {
        *self.progress.lock() = Instant::now();
    }

    pub(super) fn note_request(&self) {
        self.has_request.store(true, Relaxed);
    }

    /// Completes once the client has made no progress for this long.
    pub(super) async fn stalled_for(&self, timeout: Duration) {
        let deadline = || *self.progress.lock() + timeout;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }

    /// Completes at this time, unless the client has sent a request by then.
    pub(super) async fn unused_at(&self, deadline: Instant) {
        sleep_until(deadline).await;
        if self.has_request.load(Relaxed) {
            pending::<()>().await;
        }
    }
}

/// A connection that notes its client's progress, and closes only after the client.
pub(super) struct Tracked<'a, T> {
    io: T,
    activity: &'a Activity,
    is_blocked: bool,
    is_flushing: bool,
    is_shut_down: bool,
}

impl<'a, T: AsyncRead + Unpin> Tracked<'a, T> {
    pub(super) fn new(io: T, activity: &'a Activity) -> Self {
        Self {
            io,
            activity,
            is_blocked: false,
            is_flushing: false,
            is_shut_down: false,
        }
    }

    fn after_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        // A socket with free space also takes bytes for a client that has stopped.
        if self.is_blocked && matches!(written, Poll::Ready(Ok(_))) {
            self.activity.note_progress();
        }
        self.is_blocked = written.is_pending();
        written
    }

    /// Discards bytes until the client closes. They are no progress, so the limit on a stalled client ends this too.
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [0; 4096];
        loop {
            let mut buf = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.io).poll_read(cx, &mut buf));
            if read.is_err() || buf.filled().is_empty() {
                return Poll::Ready(());
            }
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Tracked<'_, T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.activity.note_progress();
        }
        read
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Tracked<'_, T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.after_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.after_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        // TLS takes a write into its buffer, and waits for the client here.
        if mem::replace(&mut self.is_flushing, flushed.is_pending()) && flushed.is_ready() {
            self.activity.note_progress();
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(Pin::new(&mut self.io).poll_shutdown(cx))?;
            self.is_shut_down = true;
        }
        // A client of HTTP/2 sends frames while it reads. A closed socket would answer them with a reset, which
        // discards the events that are still on their way.
        self.poll_discard(cx).map(Ok)
    }
}
