//! A listener for long streams. Only the socket can notice a client that stops reading, because nothing polls a
//! response that is blocked.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep};

/// Linux otherwise queues megabytes for each client that does not read. Bytes in flight do not count.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 * 1024;

/// A TCP listener for [`axum::serve()`] that sends each event at once, and disconnects clients that stop reading.
///
/// With a plain listener, Nagle's algorithm delays events, and such clients keep their streams and block a graceful
/// shutdown. For `ConnectInfo<SocketAddr>`, add axum's `tap_io(|_| {})`.
///
/// ```
/// use kvwatch_http::Listener;
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// # let app = axum::Router::new();
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
/// let listener = Listener::new(listener).write_timeout(Duration::from_secs(10));
/// tokio::spawn(axum::serve(listener, app).into_future());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use]
pub struct Listener {
    listener: TcpListener,
    write_timeout: Duration,
}

impl Listener {
    /// Wraps a listener that is bound.
    pub fn new(listener: TcpListener) -> Self {
        Self {
            listener,
            write_timeout: Duration::from_secs(30),
        }
    }

    /// Sets how long a write may be blocked before its connection is closed. Default: 30 seconds.
    pub fn write_timeout(mut self, timeout: Duration) -> Self {
        self.write_timeout = timeout;
        self
    }
}

impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (socket, address) = axum::serve::Listener::accept(&mut self.listener).await;
        // These fail only for a connection that is already closed.
        let _ = socket.set_nodelay(true);
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
        let connection = Connection {
            socket,
            write_timeout: self.write_timeout,
            blocked: None,
        };
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[derive(Debug)]
pub struct Connection {
    socket: TcpStream,
    write_timeout: Duration,
    blocked: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    fn limit(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if write.is_ready() {
            self.blocked = None;
            return write;
        }
        let start = || Box::pin(sleep(self.write_timeout));
        ready!(self.blocked.get_or_insert_with(start).poll_unpin(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.limit(cx, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.limit(cx, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
