//! A listener for long streams, and for more clients than the process has files.

mod connection;
mod deadlines;
mod first_request;

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use self::connection::Connection;
use self::deadlines::Timeouts;
use crate::admission::{Admission, BACKLOG, limit_unsent_bytes};

/// The silence after which TCP checks whether the client's host still exists.
const PROBE_AFTER: Duration = Duration::from_secs(60);

/// A TCP listener for [`axum::serve()`] that sends each event at once, and protects the process from its clients.
///
/// - **Too many clients:** near the limit of open files, new clients get status 503 and a warning is logged. The rest
///   of the process [can still open files](Self::reserve_files). Requests over HTTP/1.1 for `/livez`, `/readyz`,
///   `/health`, `/healthz` and `/metrics` still reach the router. To serve more clients, call
///   [`raise_open_file_limit`](crate::raise_open_file_limit).
/// - **Silent clients** have 10 seconds to send the headers of their first request.
/// - **Clients that stop reading** are [disconnected](Self::write_timeout). With a plain listener, they keep their
///   streams and block a graceful shutdown.
///
/// For `ConnectInfo<SocketAddr>`, add axum's `tap_io(|_| {})`.
///
/// ```
/// use kvwatch_http::Listener;
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// # let app = axum::Router::new();
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
/// let listener = Listener::new(listener)
///     .reserve_files(100)
///     .idle_timeout(Duration::from_secs(900));
/// tokio::spawn(axum::serve(listener, app).into_future());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use]
pub struct Listener {
    listener: TcpListener,
    timeouts: Timeouts,
    admission: Admission,
    /// Each task refuses a client, or returns the connection of a probe.
    overflow: JoinSet<Option<(Connection, SocketAddr)>>,
}

impl Listener {
    /// Wraps a listener that is bound, and extends its accept queue to the system's limit.
    pub fn new(listener: TcpListener) -> Self {
        // If this fails, the old length stays.
        let _ = SockRef::from(&listener).listen(BACKLOG);
        Self {
            listener,
            timeouts: Timeouts::default(),
            admission: Admission::default(),
            overflow: JoinSet::new(),
        }
    }

    /// Sets how long a client may take for each 96 KiB that it was sent. Default: 30 seconds, or 3.3 kB per second.
    ///
    /// A connection is closed once a write has been blocked for this long and the client's time is used up, at the
    /// latest after ten times the timeout. TCP reports a slow reader's progress only in steps of 100 kB or more.
    pub fn write_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.write = timeout;
        self
    }

    /// Closes connections that carry no byte in either direction for this long, after the client has had
    /// [time to read](Self::write_timeout) what it was sent. Default: never.
    ///
    /// The listener cannot tell an unused connection from a quiet response. Choose a timeout above the feed's
    /// [heartbeat](crate::Feed::heartbeat), and above the longest silence of your other routes.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.idle = Some(timeout);
        self
    }

    /// Sets how many files the rest of the process can still open while clients are refused. Default: 64, or an
    /// eighth of a limit below 512.
    ///
    /// Up to 128 further files serve to refuse clients. Windows has no limit of open files, so nobody is refused there.
    pub fn reserve_files(mut self, files: u64) -> Self {
        self.admission.reserve = Some(files);
        self
    }
}

impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (listener, timeouts) = (&self.listener, self.timeouts);
        loop {
            let ((socket, address), overflow) = tokio::select! {
                accepted = self.admission.accept(|cx| poll_accept(listener, cx)) => accepted,
                Some(screened) = self.overflow.join_next() => match screened {
                    Ok(Some(probe)) => return probe,
                    _ => continue,
                },
            };
            let Some(overflow) = overflow else {
                return (Connection::new(socket, timeouts), address);
            };
            self.overflow.spawn(async move {
                let probe = overflow.screen(socket).await?;
                Some((Connection::new(probe, timeouts), address))
            });
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

fn poll_accept(
    listener: &TcpListener,
    cx: &mut Context<'_>,
) -> Poll<io::Result<((TcpStream, SocketAddr), i32)>> {
    let (socket, address) = ready!(listener.poll_accept(cx))?;
    // These fail only for a connection that is already closed.
    let _ = socket.set_nodelay(true);
    let _ = SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER));
    limit_unsent_bytes(&socket);
    #[cfg(unix)]
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&socket);
    #[cfg(not(unix))]
    let descriptor = 0;
    Poll::Ready(Ok(((socket, address), descriptor)))
}
