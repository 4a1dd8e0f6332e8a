//! The requests that a full process still serves. A failed liveness probe would restart it, and end every stream.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, join};
use tokio::time::{Sleep, sleep};

use super::overflow::Overflow;

const PATHS: [&str; 5] = ["/livez", "/readyz", "/health", "/healthz", "/metrics"];

/// How long the response to a probe may take.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this is the head of a probe.
pub(super) fn is_probe(head: &[u8]) -> bool {
    let mut words = head.split(|byte| b" ?".contains(byte));
    // After a bare line feed, the server would find a second request.
    let is_one_request = head.windows(2).all(|it| it[1] != b'\n' || it[0] == b'\r');
    is_one_request
        && matches!(words.next(), Some(b"GET" | b"HEAD"))
        && words.next().is_some_and(is_probe_path)
}

fn is_probe_path(path: &[u8]) -> bool {
    // etcd has a path for each check, such as `/livez/serializable_read`.
    let check = path
        .strip_prefix(b"/livez/")
        .or(path.strip_prefix(b"/readyz/"));
    check.is_some_and(|name| !name.contains(&b'/'))
        || PATHS.iter().any(|known| known.as_bytes() == path)
}

/// Returns a connection that carries only this request. `head` lacks its last line break and the empty line.
pub(super) fn connection<T: AsyncWrite>(
    head: &[u8],
    socket: T,
    slot: Overflow,
) -> impl AsyncRead + AsyncWrite + use<T> {
    let request = [head, b"\r\nconnection: close\r\n\r\n"].concat();
    let rest = Expiry {
        timer: Box::pin(sleep(TIMEOUT)),
        _slot: slot,
    };
    join(Cursor::new(request).chain(rest), socket)
}

/// A reader that is silent until it fails. The server reads during a response, and then closes the connection.
struct Expiry {
    timer: Pin<Box<Sleep>>,
    _slot: Overflow,
}

impl AsyncRead for Expiry {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let expired = self.timer.as_mut().poll(cx);
        expired.map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_carries_no_second_request() {
        assert!(is_probe(b"GET /livez HTTP/1.1\r\nHost: a"));
        assert!(!is_probe(b"GET /livez HTTP/1.1\n\nGET /v1/watch HTTP/1.1"));
    }
}
