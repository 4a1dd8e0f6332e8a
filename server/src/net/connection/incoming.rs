//! Connections as the system accepts them, over TCP or a unix socket.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use kvwatch_http::admission::limit_unsent_bytes;
use tokio::net::{TcpListener, UnixListener};
use tonic::transport::server::{Connected, TcpConnectInfo, TcpIncoming};

use super::stream::Io;
use crate::net::socket_file::SocketFile;

/// A connection that is quiet for this long is probed by TCP, to see whether its host is still
/// there.
const PROBE_AFTER: Duration = Duration::from_secs(30);

/// How often TCP repeats a probe, and after which pause. A host that is gone is noticed then.
const PROBES: u32 = 2;
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// A connection, with the addresses of its ends. Those of a unix socket have none.
pub(super) type Accepted = (Box<dyn Io>, TcpConnectInfo);

/// A listener of either kind.
pub(crate) enum Incoming {
    Tcp(TcpIncoming),
    Unix {
        /// Removed before the listener is closed.
        _file: SocketFile,
        listener: UnixListener,
    },
}

impl Incoming {
    pub(crate) fn tcp(listener: TcpListener) -> Self {
        let incoming = TcpIncoming::from(listener)
            .with_nodelay(Some(true))
            .with_keepalive(Some(PROBE_AFTER))
            .with_keepalive_interval(Some(PROBE_INTERVAL))
            .with_keepalive_retries(Some(PROBES));
        Self::Tcp(incoming)
    }

    /// The next connection, and its descriptor.
    pub(super) fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Accepted, RawFd)>> {
        Poll::Ready(match self {
            Self::Tcp(incoming) => match ready!(Pin::new(incoming).poll_next(cx)) {
                Some(accepted) => accepted.map(|stream| {
                    limit_unsent_bytes(&stream);
                    let peer = stream.connect_info();
                    accepted_from(stream, peer)
                }),
                None => return Poll::Pending,
            },
            Self::Unix { listener, .. } => ready!(listener.poll_accept(cx)).map(|(stream, _)| {
                let peer = TcpConnectInfo {
                    local_addr: None,
                    remote_addr: None,
                };
                accepted_from(stream, peer)
            }),
        })
    }
}

fn accepted_from(stream: impl Io + AsRawFd + 'static, peer: TcpConnectInfo) -> (Accepted, RawFd) {
    let descriptor = stream.as_raw_fd();
    ((Box::new(stream), peer), descriptor)
}
