//! Clients on blocking sockets, which count markers instead of parsing. They treat all servers alike.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use memchr::memmem;

/// Each value has it once, and no server adds one.
const MARKER: &str = "~";

pub(crate) struct Connection {
    socket: TcpStream,
}

/// The memory for reads, which all connections share.
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    pub(crate) fn new() -> Self {
        Self(vec![0; 256 * 1024])
    }
}

impl Connection {
    pub(crate) fn open(port: u16) -> io::Result<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(Self { socket })
    }

    /// Returns once the server has accepted the watch.
    pub(crate) fn watch(port: u16, query: &str) -> io::Result<Self> {
        let mut connection = Self::open(port)?;
        let headers = "Host: localhost\r\nAccept: text/event-stream";
        connection.send(&format!(
            "GET /v1/watch?{query} HTTP/1.1\r\n{headers}\r\n\r\n"
        ))?;
        let mut status = [0; 12];
        connection.socket.read_exact(&mut status)?;
        match &status {
            b"HTTP/1.1 200" => Ok(connection),
            other => Err(io::Error::other(other.escape_ascii().to_string())),
        }
    }

    pub(crate) fn send(&mut self, requests: &str) -> io::Result<()> {
        self.socket.write_all(requests.as_bytes())
    }

    pub(crate) fn receive_values(&mut self, count: usize, buffer: &mut Buffer) -> io::Result<()> {
        self.receive(MARKER, count, buffer)
    }

    pub(crate) fn receive_responses(
        &mut self,
        count: usize,
        buffer: &mut Buffer,
    ) -> io::Result<()> {
        self.receive("HTTP/1.1 20", count, buffer)
    }

    /// Reads until `text` has arrived exactly `count` times.
    pub(crate) fn receive(
        &mut self,
        text: &str,
        count: usize,
        Buffer(buffer): &mut Buffer,
    ) -> io::Result<()> {
        let (mut found, mut kept) = (0, 0);
        while found < count {
            let end = kept + self.socket.read(&mut buffer[kept..])?;
            if end == kept {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            found += memmem::find_iter(&buffer[..end], text).count();
            // The text may span two reads.
            kept = end.min(text.len() - 1);
            buffer.copy_within(end - kept..end, 0);
        }
        match found == count {
            true => Ok(()),
            false => Err(io::Error::other("more arrived than was published")),
        }
    }
}

/// A request that publishes a value of this size.
pub(crate) fn publish(bytes: usize) -> String {
    let value = "x".repeat(bytes - 1) + MARKER;
    format!("POST /publish HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n{value}")
}
