//! One HTTP/1.1 request on its own connection, with the chunks of its response as they were sent.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::HANG;

/// A request that was sent. Dropping it closes the connection.
#[derive(Debug)]
pub struct Exchange {
    connection: BufReader<TcpStream>,
    /// The `Content-Length` of the response, once its head is read.
    length: Option<usize>,
}

impl Exchange {
    /// Sends these bytes.
    ///
    /// # Panics
    /// If the server does not accept the connection.
    pub async fn raw(address: &str, parts: &[&[u8]]) -> Self {
        let mut connection = TcpStream::connect(address).await.expect("a server");
        for part in parts {
            // The server may refuse a request before its end, and close the connection.
            drop(connection.write_all(part).await);
        }
        Self {
            connection: BufReader::new(connection),
            length: None,
        }
    }

    /// Sends a request such as `POST /v3/kv/put`, with header lines and a body.
    pub async fn send(address: &str, request: &str, headers: &[&str], body: &str) -> Self {
        let length = format!("Content-Length: {}", body.len());
        let lines = [&[&length[..]], headers, &["", ""]].concat().join("\r\n");
        let head = format!("{request} HTTP/1.1\r\nHost: {address}\r\n{lines}");
        Self::raw(address, &[head.as_bytes(), body.as_bytes()]).await
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(HANG, self.connection.read_line(&mut line)).await;
        // A reset reads as the end.
        drop(read.expect("a response in time"));
        line.trim_end().to_lowercase()
    }

    /// Reads the head of the response. Returns `None` if the server closes the connection instead.
    ///
    /// # Panics
    /// If the server does neither in time.
    pub async fn status(&mut self) -> Option<u16> {
        let status = self.line().await.split(' ').nth(1)?.parse().ok()?;
        loop {
            let line = self.line().await;
            if line.is_empty() {
                return Some(status);
            }
            if let Some(length) = line.strip_prefix("content-length: ") {
                self.length = length.parse().ok();
            }
        }
    }

    /// The next chunk of the body, or all of a body with a `Content-Length`.
    ///
    /// # Panics
    /// If the body is cut off.
    pub async fn chunk(&mut self) -> String {
        let (length, end) = match self.length {
            Some(length) => (length, 0),
            None => {
                let length = usize::from_str_radix(&self.line().await, 16);
                (length.expect("a chunk"), "\r\n".len())
            }
        };
        let mut chunk = vec![0; length + end];
        let read = timeout(HANG, self.connection.read_exact(&mut chunk)).await;
        read.expect("a chunk in time").expect("a whole chunk");
        chunk.truncate(length);
        String::from_utf8(chunk).expect("text")
    }

    /// The status, and the first chunk.
    ///
    /// # Panics
    /// If the server does not respond.
    pub async fn response(mut self) -> (u16, String) {
        let status = self.status().await.expect("a response");
        (status, self.chunk().await)
    }
}
