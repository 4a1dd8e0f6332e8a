//! The bytes between a client and the HTTP server.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use super::entrance::Peer;

/// The first bytes of every HTTP/2 connection.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The most bytes of HTTP/1.1 per read.
///
/// hyper doubles its buffer whenever a read fills it, up to 400 kB per connection, which no limit on requests counts.
/// Its own setting for that would also refuse long headers.
const HTTP1_READ: u64 = 32 * 1024 - 1;

/// A plain or a decrypted stream.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

/// A stream whose client has begun to speak HTTP. The bytes that show it are read again.
pub(crate) struct Connection {
    io: Box<dyn Io>,
    /// What is left of the first bytes.
    begin: Bytes,
    pub(crate) peer: Peer,
    traffic: Arc<Traffic>,
    pub(crate) is_http2: bool,
}

/// The bytes of all connections, without those of TLS.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
}

impl Traffic {
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }
}

impl Connection {
    pub(super) fn new(io: Box<dyn Io>, begin: Bytes, peer: Peer, traffic: Arc<Traffic>) -> Self {
        traffic.received.fetch_add(begin.len() as u64, Relaxed);
        Self {
            io,
            is_http2: begin == PREFACE[..],
            begin,
            peer,
            traffic,
        }
    }

    fn after_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.traffic.sent.fetch_add(*bytes as u64, Relaxed);
        }
        written
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.begin.is_empty() {
            let before = buf.filled().len();
            let read = if self.is_http2 {
                Pin::new(&mut self.io).poll_read(cx, buf)
            } else {
                Pin::new(&mut (&mut self.io).take(HTTP1_READ)).poll_read(cx, buf)
            };
            let bytes = buf.filled().len() - before;
            self.traffic.received.fetch_add(bytes as u64, Relaxed);
            return read;
        }
        let length = self.begin.len().min(buf.remaining());
        buf.put_slice(&self.begin.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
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
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
