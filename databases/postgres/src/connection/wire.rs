//! An open connection: its messages, and its queries.

use std::io;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::config::Server;
use super::fields::Fields;
use crate::error::Error;

const HEADER: usize = 5;
const READ_BYTES: usize = 64 << 10;
/// PostgreSQL allocates at most this much for a message.
const MAX_MESSAGE: usize = 1 << 30;
/// A peer that has proved nothing yet cannot make us allocate more.
const MAX_LOGIN_MESSAGE: usize = 64 << 10;
const TERMINATE: &[u8] = b"X\0\0\0\x04";

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for T {}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    /// `SQL_ASCII`, in which text may have any bytes.
    Raw,
    /// The server converts text to UTF-8, which may fail.
    Converted,
}

/// Statements without parameters, which the server plans once, and runs in one transaction.
pub(crate) struct Prepared {
    /// Each name, with its text until that was sent.
    statements: Vec<(String, Option<String>)>,
}

impl Prepared {
    pub(crate) fn new<'a>(name: &str, statements: impl IntoIterator<Item = &'a str>) -> Self {
        let named = |(nth, sql): (usize, &str)| (format!("{name}_{nth}"), Some(sql.to_owned()));
        Self {
            statements: statements.into_iter().enumerate().map(named).collect(),
        }
    }

    fn write(&mut self, out: &mut BytesMut) -> io::Result<()> {
        for (name, sql) in &mut self.statements {
            if let Some(sql) = sql.take() {
                frontend::parse(name, &sql, [], out)?;
            }
            frontend::bind("", name, [], [], |(), _| Ok(IsNull::Yes), [], out)
                .map_err(|_| io::ErrorKind::InvalidInput)?;
            frontend::execute("", 0, out)?;
        }
        frontend::sync(out);
        Ok(())
    }
}

pub(crate) struct Connection {
    socket: Box<dyn Socket>,
    input: BytesMut,
    /// The length of the message that was returned last, and is still at the start of `input`.
    returned: usize,
    pub(super) is_logged_in: bool,
    pub(crate) server: Server,
    /// The major version of the server.
    pub(crate) version: u32,
    /// The encoding of the database.
    pub(crate) encoding: Encoding,
    /// The longest silence of the server during a query.
    pub(crate) timeout: Duration,
}

impl Connection {
    pub(super) fn new(socket: Box<dyn Socket>, server: Server) -> Self {
        Self {
            socket,
            input: BytesMut::new(),
            returned: 0,
            is_logged_in: false,
            server,
            version: 0,
            encoding: Encoding::Converted,
            timeout: Duration::MAX,
        }
    }

    pub(crate) fn silent(&self) -> Error {
        self.server.unreachable(io::Error::new(
            io::ErrorKind::TimedOut,
            "the server does not respond",
        ))
    }

    pub(crate) async fn send(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> io::Result<()>,
    ) -> Result<(), Error> {
        let mut message = BytesMut::new();
        let sent = timeout(self.timeout, async {
            write(&mut message)?;
            self.socket.write_all(&message).await?;
            self.socket.flush().await
        });
        let sent = sent.await.map_err(|_| self.silent())?;
        sent.map_err(|error| self.server.unreachable(error))
    }

    /// The error for a stream that the server has ended.
    pub(crate) fn shuts_down(&self) -> Error {
        self.server
            .unreachable(io::Error::other("the server shuts down"))
    }

    /// Tells the server that a stream's slot needs no commit before this position.
    pub(crate) async fn confirm(&mut self, position: u64, wants_reply: bool) -> Result<(), Error> {
        let position = position.to_be_bytes();
        // Written, flushed and applied. Without a time, the server shows no `reply_time`.
        let status = [
            &b"r"[..],
            &position,
            &position,
            &position,
            &[0; 8],
            &[wants_reply.into()],
        ]
        .concat();
        self.send(|out| frontend::CopyData::new(&status[..]).map(|data| data.write(out)))
            .await
    }

    /// Whether a whole message has arrived, for [`take`](Self::take).
    pub(crate) fn has_message(&mut self) -> Result<bool, Error> {
        self.input.advance(std::mem::take(&mut self.returned));
        let longest = if self.is_logged_in {
            MAX_MESSAGE
        } else {
            MAX_LOGIN_MESSAGE
        };
        match self.next_length() {
            None => Ok(false),
            Some(length) if (HEADER..=longest).contains(&length) => Ok(length <= self.input.len()),
            Some(_) => Err(Error::malformed()),
        }
    }

    fn next_length(&self) -> Option<usize> {
        let [_, length @ ..] = self.input.first_chunk::<HEADER>()?;
        Some((u32::from_be_bytes(*length) as usize).saturating_add(1))
    }

    /// Waits for more bytes, without a deadline. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), Error> {
        if self.input.is_empty() && self.input.try_reclaim(16 * READ_BYTES) {
            // Frees the space of a large row.
            self.input = BytesMut::new();
        }
        self.input.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.input).await {
            Ok(0) => Err(self
                .server
                .unreachable(io::Error::other("the server closed the connection"))),
            Ok(_) => Ok(()),
            Err(error) => Err(self.server.unreachable(error)),
        }
    }

    /// Returns the tag and the body of the message that has arrived, or the server's error.
    pub(crate) fn take(&mut self) -> Result<(u8, Fields<'_>), Error> {
        self.returned = self.next_length().ok_or_else(Error::malformed)?;
        match (self.input[0], Fields(&self.input[HEADER..self.returned])) {
            (b'E', body) => Err(server_error(body)?),
            message => Ok(message),
        }
    }

    /// Waits for the next message.
    pub(crate) async fn receive(&mut self) -> Result<(u8, Fields<'_>), Error> {
        while !self.has_message()? {
            timeout(self.timeout, self.fill())
                .await
                .map_err(|_| self.silent())??;
        }
        self.take()
    }

    /// Reads the response to one request. The connection stays usable after an error of the server, but after no other.
    async fn response(
        &mut self,
        mut visit: impl FnMut(usize, Fields<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut result = Ok(());
        loop {
            match self.receive().await {
                Ok((b'Z' | b'W', _)) => return result,
                Ok((b'D', mut row)) => visit(row.u16()?.into(), row)?,
                Ok((b'V', value)) => visit(1, value)?,
                Ok(_) => {}
                Err(error @ Error::Server { .. }) => result = Err(error),
                // A fatal error explains why the connection ends.
                Err(error) => return result.and(Err(error)),
            }
        }
    }

    /// Runs statements, and returns all their rows. NULL becomes the empty string.
    pub(crate) async fn query<const N: usize>(
        &mut self,
        sql: &str,
    ) -> Result<Vec<[String; N]>, Error> {
        self.send(|out| frontend::query(sql, out)).await?;
        self.rows().await
    }

    /// Runs statements, and visits the values of each row as it arrives.
    pub(crate) async fn visit_rows(
        &mut self,
        sql: &str,
        mut visit: impl FnMut(Fields<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.send(|out| frontend::query(sql, out)).await?;
        self.response(|_, row| visit(row)).await
    }

    /// As [`query`](Self::query), and then runs `next`, even after an error of the server. Both go out in one write.
    pub(crate) async fn query_then<const N: usize>(
        &mut self,
        sql: &str,
        next: &str,
    ) -> Result<Vec<[String; N]>, Error> {
        self.send(|out| frontend::query(sql, out).and_then(|()| frontend::query(next, out)))
            .await?;
        let rows = self.rows().await;
        if matches!(rows, Ok(_) | Err(Error::Server { .. })) {
            let next = self.response(|_, _| Ok(())).await;
            return rows.and_then(|rows| next.map(|()| rows));
        }
        rows
    }

    async fn rows<const N: usize>(&mut self) -> Result<Vec<[String; N]>, Error> {
        let mut rows = Vec::new();
        self.response(|count, mut row| {
            let values = (0..count).map(|_| {
                Ok(String::from_utf8_lossy(row.value()?.unwrap_or_default()).into_owned())
            });
            let values: Vec<_> = values.collect::<Result<_, Error>>()?;
            rows.push(values.try_into().map_err(|_| Error::malformed())?);
            Ok(())
        })
        .await?;
        Ok(rows)
    }

    pub(crate) async fn query_one<const N: usize>(
        &mut self,
        sql: &str,
    ) -> Result<[String; N], Error> {
        self.query(sql).await?.pop().ok_or_else(Error::malformed)
    }

    /// As [`query_one`](Self::query_one), for prepared statements.
    pub(crate) async fn query_prepared<const N: usize>(
        &mut self,
        prepared: &mut Prepared,
    ) -> Result<[String; N], Error> {
        self.send(|out| prepared.write(out)).await?;
        self.rows().await?.pop().ok_or_else(Error::malformed)
    }

    /// Calls the function with this OID, without arguments. The server need not parse or plan anything.
    pub(crate) async fn call(&mut self, function: u32) -> Result<[String; 1], Error> {
        // The length, the function, no formats, no arguments, and a result as text.
        let call = [&b"F\0\0\0\x0e"[..], &function.to_be_bytes(), &[0; 6]].concat();
        self.send(|out| {
            out.extend_from_slice(&call);
            Ok(())
        })
        .await?;
        self.rows().await?.pop().ok_or_else(Error::malformed)
    }

    /// Runs statements. It also returns when a stream has started.
    pub(crate) async fn execute(&mut self, sql: &str) -> Result<(), Error> {
        self.send(|out| frontend::query(sql, out)).await?;
        self.response(|_, _| Ok(())).await
    }
}

/// Says goodbye if that needs no wait, which keeps a complaint out of the server's log.
impl Drop for Connection {
    fn drop(&mut self) {
        _ = Pin::new(&mut self.socket)
            .poll_write(&mut Context::from_waker(Waker::noop()), TERMINATE);
    }
}

pub(crate) fn server_error(mut body: Fields<'_>) -> Result<Error, Error> {
    let (mut code, mut message) = (String::new(), String::new());
    while let kind @ 1.. = body.u8()? {
        let text = String::from_utf8_lossy(body.text()?).into_owned();
        match kind {
            b'C' => code = text,
            b'M' => message = text,
            _ => {}
        }
    }
    Ok(Error::from_server(code, message))
}
