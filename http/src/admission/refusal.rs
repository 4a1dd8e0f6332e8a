//! The response of a full process to a new client.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::time::timeout;

use super::overflow::Overflow;
use super::probe;

const REASON: &str = "the server has too many connections: retry later";

const MAX_HEAD_BYTES: usize = 8 * 1024;
const MAX_DISCARDED_BYTES: u64 = 2 * 1024 * 1024;

/// How long a client of HTTP/2 has to send its first request. Without one it has nothing to report the refusal to.
const FIRST_STREAM: Duration = Duration::from_millis(20);

impl Overflow {
    /// Refuses the client, unless it sends a probe over HTTP/1. Then it returns a connection for that one request.
    pub async fn screen<T: AsyncRead + AsyncWrite + Unpin>(
        self,
        mut socket: T,
    ) -> Option<impl AsyncRead + AsyncWrite + use<T>> {
        let head = self.limit(read_head(&mut socket)).await;
        let response = match head.transpose().ok()? {
            Some(head) if probe::is_probe(&head) => {
                return Some(probe::connection(&head, socket, self));
            }
            Some(head) if head.starts_with(b"PRI * HTTP/2") => {
                let _waited = timeout(FIRST_STREAM, discard(&mut socket)).await;
                go_away()
            }
            _ => unavailable(),
        };
        let refuse = async {
            socket.write_all(&response).await?;
            socket.shutdown().await?;
            // Closing a socket with unread bytes resets the connection, and the client may then lose the response.
            discard(&mut socket).await
        };
        tokio::select! {
            biased;
            _ = refuse => None,
            () = self.needed() => None,
        }
    }
}

/// Reads the lines before the first empty one. Returns nothing if they are too long for a probe.
async fn read_head(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(1024);
    while head.len() < MAX_HEAD_BYTES {
        if socket.read_buf(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(end) = head.windows(4).position(|it| it == b"\r\n\r\n") {
            head.truncate(end);
            return Ok(head);
        }
    }
    Ok(Vec::new())
}

async fn discard(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<u64> {
    copy(&mut socket.take(MAX_DISCARDED_BYTES), &mut sink()).await
}

/// Status 503. The body suits both the router's clients and those of etcd's JSON API, where 14 means UNAVAILABLE.
fn unavailable() -> Vec<u8> {
    let body = format!(r#"{{"error":"busy","message":"{REASON}","code":14}}"#);
    let length = body.len();
    format!(
        "HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncache-control: no-store\r\n\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .into()
}

/// A GOAWAY frame with REFUSED_STREAM, which gRPC reports as UNAVAILABLE.
///
/// No SETTINGS frame precedes it, on purpose. With one, gRPC counts the attempt as a success: it reconnects without
/// a backoff, and keeps sending requests to this server instead of its other endpoints.
fn go_away() -> Vec<u8> {
    const GOAWAY: u8 = 7;
    const REFUSED_STREAM: u32 = 7;
    let header = [0, 0, 8 + REASON.len() as u8, GOAWAY, 0, 0, 0, 0, 0];
    let (last_stream, code) = ([0; 4], REFUSED_STREAM.to_be_bytes());
    [&header[..], &last_stream, &code, REASON.as_bytes()].concat()
}
