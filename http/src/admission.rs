//! Admission of connections by the limit of open files, shared by `Listener` and `kvwatch-server`.
//!
//! Unix gives a new socket the lowest free descriptor, so its number shows how full the process is. That covers every
//! listener and every other file, without counting any of them.
//!
//! ```text
//!   0                                                        limit
//!   ├── clients, and files opened early ──┼── overflow ──┼── reserve ──┤
//! ```
//!
//! A connection beyond the first part is an [`Overflow`]: it lives only until it is refused, or its probe is answered.

pub mod open_files;
mod overflow;
mod probe;
mod refusal;

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::task::{Context, Poll};
use std::time::Duration;

use kvwatch::LogPause;
use tokio::net::TcpStream;
use tokio::task::{self, JoinHandle};
use tokio::time::sleep;

pub use self::open_files::raise_open_file_limit;
pub use self::overflow::Overflow;

/// The length of the accept queue. Every system lowers it to its own limit.
pub const BACKLOG: i32 = i32::MAX;

/// The default reserve, and the number of overflow connections. Each takes at most an eighth of the limit.
const RESERVE: u64 = 64;
const OVERFLOW: u64 = 128;

/// The pause after the system had no descriptor or memory for a connection.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// The clients that are admitted before the connected ones get their turn. The rest of a crowd waits in the system's
/// queue, and not in the runtime's, where it would delay every event.
const AT_ONCE: usize = 32;

/// Limits the unsent bytes in a socket on Linux, which otherwise queues megabytes for a slow client and hides its
/// progress. Bytes in flight do not count.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn limit_unsent_bytes(socket: &TcpStream) {
    // This fails only for a connection that is already closed.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(128 * 1024);
}

/// The admission of one listener's connections.
#[derive(Debug, Default)]
pub struct Admission {
    /// The descriptors that no connection may take, if not the default.
    pub reserve: Option<u64>,
    /// Whether the last connection was an overflow.
    is_full: bool,
    full_log: LogPause,
    error_log: LogPause,
    /// The clients that were admitted since the last pause.
    admitted: usize,
    /// Ends once a worker has run the tasks that were ready before.
    pause: Option<JoinHandle<()>>,
}

impl Admission {
    /// Accepts the next connection, with an [`Overflow`] if the process is full. Errors are logged and retried.
    ///
    /// `poll_accept` returns a connection and its descriptor. Cancel safe.
    pub async fn accept<T>(
        &mut self,
        mut poll_accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<(T, i32)>>,
    ) -> (T, Option<Overflow>) {
        loop {
            if self.is_full {
                overflow::make_room(overflow_slots(open_files::limit())).await;
            }
            if let Some(pause) = &mut self.pause {
                drop(pause.await);
                self.pause = None;
            }
            match poll_fn(&mut poll_accept).await {
                Ok((connection, descriptor)) => return (connection, self.overflow(descriptor)),
                Err(error) if has_client_left(&error) => {}
                Err(error) => {
                    if self.error_log.is_over() {
                        tracing::warn!(%error, "a connection was not accepted");
                    }
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    fn overflow(&mut self, descriptor: i32) -> Option<Overflow> {
        let limit = open_files::limit();
        self.is_full = u64::from(descriptor.unsigned_abs()) >= capacity(limit, self.reserve);
        if !self.is_full {
            self.admitted = (self.admitted + 1) % AT_ONCE;
            // In a task, because a listener may run in `block_on`, where a yield waits for nothing.
            self.pause = (self.admitted == 0).then(|| task::spawn(task::yield_now()));
            return None;
        }
        if self.full_log.is_over() {
            tracing::warn!(
                limit,
                "refusing new clients, because the process is near its limit of open files: \
                 raise it with `ulimit -n`, or with LimitNOFILE in systemd"
            );
        }
        Some(Overflow::new())
    }
}

fn overflow_slots(limit: u64) -> u64 {
    (limit / 8).clamp(1, OVERFLOW)
}

/// The number of open files at which the process is full.
fn capacity(limit: u64, reserve: Option<u64>) -> u64 {
    let reserve = reserve.unwrap_or(RESERVE.min(limit / 8));
    limit
        .saturating_sub(reserve)
        .saturating_sub(overflow_slots(limit))
}

fn has_client_left(error: &io::Error) -> bool {
    use ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_limits_keep_a_smaller_reserve() {
        let capacities = [64, 256, 1024, 20_000].map(|limit| capacity(limit, None));
        assert_eq!(capacities, [48, 192, 832, 19_808]);
        assert_eq!(capacity(1024, Some(500)), 396);
        assert_eq!(capacity(1024, Some(u64::MAX)), 0);
    }
}
