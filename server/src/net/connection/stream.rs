//! The bytes between a client and the HTTP server.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::{fmt, mem};

use bytes::Bytes;
use kvwatch_etcd::AnyAuthority;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::activity::Activity;
use super::entrance::Peer;

/// The first bytes of every HTTP/2 connection.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A plain or a decrypted stream.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

/// A connection that the HTTP server reads.
pub(crate) type Connection = AnyAuthority<Begun>;

/// A stream whose client has begun to speak HTTP. The bytes that show it are read again.
pub(crate) struct Begun {
    io: Box<dyn Io>,
    /// What is left of the first bytes.
    begin: Bytes,
    peer: Peer,
    traffic: Arc<Traffic>,
    pub(crate) is_http2: bool,
    pub(crate) activity: Arc<Activity>,
    is_blocked: bool,
    is_flushing: bool,
    is_shut_down: bool,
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

impl Begun {
    pub(super) fn new(io: Box<dyn Io>, begin: Bytes, peer: Peer, traffic: Arc<Traffic>) -> Self {
        traffic.received.fetch_add(begin.len() as u64, Relaxed);
        Self {
            io,
            is_http2: begin == PREFACE[..],
            begin,
            peer,
            traffic,
            activity: Arc::new(Activity::new()),
            is_blocked: false,
            is_flushing: false,
            is_shut_down: false,
        }
    }

    fn after_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.traffic.sent.fetch_add(*bytes as u64, Relaxed);
            // A socket with free space also takes bytes for a client that has stopped.
            if self.is_blocked {
                self.activity.note_progress();
            }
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

impl Connected for Begun {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Begun {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.begin.is_empty() {
            let before = buf.filled().len();
            let read = Pin::new(&mut self.io).poll_read(cx, buf);
            let bytes = buf.filled().len() - before;
            self.traffic.received.fetch_add(bytes as u64, Relaxed);
            if bytes > 0 {
                self.activity.note_progress();
            }
            return read;
        }
        let length = self.begin.len().min(buf.remaining());
        buf.put_slice(&self.begin.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Begun {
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
        if self.is_http2 {
            ready!(self.poll_discard(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for Begun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Begun")
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
