//! A fake member for tests, which sends late responses.
//!
//! A response is *late* if the client has already forgotten its request. A real member sends such responses when it
//! answers cancelled requests after a long pause. This member repeats old responses: for example, a request on HTTP/2
//! stream 7 gets a response on the finished stream 3, and then its own.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Enough requests to cause more late responses than h2 tolerates by default.
pub(crate) const CALLS: usize = 1_100;

/// Serves one connection. Each request gets an empty response, and an earlier request gets its response again.
pub(crate) async fn serve(listener: TcpListener) -> io::Result<()> {
    const HEADERS: u8 = 1;
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    // Status 200, with the flags END_STREAM and END_HEADERS.
    let response =
        |stream: u32| [&[0, 0, 1, HEADERS, 5][..], &stream.to_be_bytes(), &[0x88]].concat();
    let (mut socket, _) = listener.accept().await?;
    socket.set_nodelay(true)?;
    socket.write_all(&SETTINGS).await?;
    let mut preface = [0; 24];
    socket.read_exact(&mut preface).await?;
    loop {
        let [_, high, low, kind] = socket.read_u32().await?.to_be_bytes();
        let (_flags, stream) = (socket.read_u8().await?, socket.read_u32().await?);
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        socket.read_exact(&mut payload).await?;
        if kind == HEADERS {
            // A client's streams have odd numbers, so this is two requests back. The first two have no such stream.
            let late = stream.checked_sub(4).map(response).unwrap_or_default();
            socket.write_all(&[late, response(stream)].concat()).await?;
        }
    }
}
