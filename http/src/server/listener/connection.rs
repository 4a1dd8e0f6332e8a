//! A socket that fails at its deadline. Only the socket can notice a client that stops reading, because nothing polls
//! a response that is blocked.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::deadlines::{Deadlines, Timeouts};

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Socket for T {}

pub struct Connection {
    socket: Box<dyn Socket>,
    deadlines: Deadlines,
    // Separate tasks may read and write an upgraded connection, and a timer wakes only one.
    read_timer: Timer,
    write_timer: Timer,
}

#[derive(Default)]
struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Fails once the deadline has passed. The timer follows a later deadline only when it fires, so that writes need
    /// not reset it.
    fn poll_expired<T>(
        &mut self,
        cx: &mut Context<'_>,
        deadline: Option<Instant>,
    ) -> Poll<io::Result<T>> {
        let Some(deadline) = deadline else {
            self.0 = None;
            return Poll::Pending;
        };
        let start = || Box::pin(sleep_until(deadline));
        let timer = self.0.get_or_insert_with(start);
        if deadline < timer.deadline() {
            timer.as_mut().reset(deadline);
        }
        loop {
            ready!(timer.as_mut().poll(cx));
            if timer.deadline() == deadline {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            timer.as_mut().reset(deadline);
        }
    }
}

impl Connection {
    pub(super) fn new(socket: impl Socket, timeouts: Timeouts) -> Self {
        Self {
            socket: Box::new(socket),
            deadlines: Deadlines::new(timeouts, Instant::now()),
            read_timer: Timer::default(),
            write_timer: Timer::default(),
        }
    }

    fn after_write(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(bytes) = write? else {
            self.deadlines.blocked(Instant::now());
            return self.write_timer.poll_expired(cx, self.deadlines.next());
        };
        self.deadlines.wrote(bytes, Instant::now());
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        let read = Pin::new(&mut this.socket).poll_read(cx, buffer)?;
        if read.is_pending() {
            return this.read_timer.poll_expired(cx, this.deadlines.next());
        }
        let bytes = &buffer.filled()[start..];
        this.deadlines.read(bytes, Instant::now());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.after_write(cx, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.after_write(cx, write)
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

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("deadlines", &self.deadlines)
            .finish_non_exhaustive()
    }
}
