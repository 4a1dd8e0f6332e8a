//! HTTP/2 frames written by hand, for what no client library sends.

use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use crate::HANG;

/// What a client sends first.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// How a server answers a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// With response headers.
    Headers,
    /// It resets the stream with this code.
    Reset(u32),
    /// It closes the connection, with this reason.
    Closed(String),
}

/// An HTTP/2 connection without a library.
pub struct RawConnection {
    reader: Box<dyn Read + Send>,
    writer: Box<dyn Write + Send>,
    next_id: u32,
    tls: Option<Child>,
}

impl RawConnection {
    /// Connects, with a connection window so large that only streams are paused.
    ///
    /// # Panics
    /// If the server does not accept the connection.
    #[must_use]
    pub fn open(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("a server");
        stream.set_read_timeout(Some(HANG)).expect("not zero");
        stream.set_nodelay(true).expect("a TCP socket");
        let reader = stream.try_clone().expect("a descriptor");
        Self::begin(Box::new(reader), Box::new(stream), None)
    }

    /// Connects with TLS, and trusts every server.
    ///
    /// # Panics
    /// If openssl is not installed. Debian's package has the same name.
    #[must_use]
    pub fn open_tls(address: &str) -> Self {
        let mut child = Command::new("openssl")
            .args(["s_client", "-quiet", "-alpn", "h2", "-connect", address])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl: apt-get install openssl");
        let reader = child.stdout.take().expect("it is piped");
        let writer = child.stdin.take().expect("it is piped");
        Self::begin(Box::new(reader), Box::new(writer), Some(child))
    }

    fn begin(
        reader: Box<dyn Read + Send>,
        writer: Box<dyn Write + Send>,
        tls: Option<Child>,
    ) -> Self {
        let mut this = Self {
            reader,
            writer,
            next_id: 1,
            tls,
        };
        this.write(PREFACE);
        this.send(SETTINGS, 0, 0, &[]);
        this.send(WINDOW_UPDATE, 0, 0, &0x4000_0000_u32.to_be_bytes());
        this
    }

    fn write(&mut self, bytes: &[u8]) {
        // If the server has closed the connection, the next answer says so.
        drop(self.writer.write_all(bytes));
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).expect("a frame");
        let mut frame = length.to_be_bytes()[1..].to_vec();
        frame.extend([kind, flags]);
        frame.extend(stream.to_be_bytes());
        frame.extend(payload);
        self.write(&frame);
    }

    /// Opens a stream for a call. `authority` is the field of this name in HPACK's encoding.
    pub fn open_stream(&mut self, path: &str, authority: &[u8]) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        let mut block = vec![0x83, 0x86];
        block.extend(literal(4, path));
        block.extend(authority);
        block.extend([0x0f]);
        block.extend(literal(16, "application/grpc"));
        block.extend(b"\x00\x02te\x08trailers");
        self.send(HEADERS, END_HEADERS, id, &block);
        id
    }

    /// Sends one gRPC message in a DATA frame of its own.
    pub fn message(&mut self, stream: u32, message: &[u8], is_last: bool) {
        let length = u32::try_from(message.len()).expect("a message");
        let mut payload = vec![0];
        payload.extend(length.to_be_bytes());
        payload.extend(message);
        self.send(DATA, u8::from(is_last) * END_STREAM, stream, &payload);
    }

    /// Cancels a call, as a client does at its deadline.
    pub fn cancel(&mut self, stream: u32) {
        const CANCEL: u32 = 8;
        self.send(RESET, 0, stream, &CANCEL.to_be_bytes());
    }

    /// Reads until the server closes the connection. Returns false if it does not do so in time.
    pub fn is_closed(&mut self) -> bool {
        let read = self.reader.read_to_end(&mut Vec::new());
        !read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    fn frame(&mut self) -> std::io::Result<(u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        self.reader.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; length as usize];
        self.reader.read_exact(&mut payload)?;
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        Ok((head[3], stream, payload))
    }

    /// Reads until the server answers this stream.
    pub fn answer(&mut self, stream: u32) -> Answer {
        loop {
            match self.frame() {
                Ok((HEADERS, id, _)) if id == stream => return Answer::Headers,
                Ok((RESET, id, code)) if id == stream => {
                    let code = code.try_into().expect("four bytes");
                    return Answer::Reset(u32::from_be_bytes(code));
                }
                Ok((GO_AWAY, _, reason)) => {
                    return Answer::Closed(String::from_utf8_lossy(&reason[8..]).into_owned());
                }
                Ok(_) => {}
                Err(error) => return Answer::Closed(error.to_string()),
            }
        }
    }

    /// Reads until the server sends a ping, and does not answer it.
    ///
    /// # Panics
    /// If the server closes the connection before.
    pub fn ignore_ping(&mut self) {
        while self.frame().expect("the connection is open").0 != PING {}
    }

    /// The value of a setting that the server sends first. From then on its windows have the sizes that it
    /// wants.
    ///
    /// # Panics
    /// If the server does not send its settings.
    pub fn setting(&mut self, id: u16) -> Option<u32> {
        let (kind, _, payload) = self.frame().expect("the server's settings");
        assert_eq!(kind, SETTINGS);
        self.send(SETTINGS, ACK, 0, &[]);
        let mut settings = payload.chunks(6);
        let setting = settings.find(|setting| setting[..2] == id.to_be_bytes())?;
        Some(u32::from_be_bytes(
            setting[2..].try_into().expect("four bytes"),
        ))
    }
}

impl Drop for RawConnection {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls {
            drop(tls.kill());
            drop(tls.wait());
        }
    }
}

impl fmt::Debug for RawConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawConnection").finish_non_exhaustive()
    }
}

/// A field that is not indexed, whose name has this index.
fn literal(index: u8, value: &str) -> Vec<u8> {
    let length = u8::try_from(value.len()).expect("a short value");
    let mut field = vec![index, length];
    field.extend(value.as_bytes());
    field
}
