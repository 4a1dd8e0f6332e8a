//! Timeouts on tokio's clock, and a stream that respects its cooperative budget. Requires the `tokio`
//! feature.
//!
//! The feature itself speeds up every program that publishes in a task: the engine then wakes other tasks directly,
//! and not through its own thread. A worker that wakes a task also spawns an empty one, so that other workers can steal the
//! woken task. Spawn hooks and tokio-console show [those tasks](crate::guide::guarantees#empty-tasks-on-tokio).
//!
//! Many tokio programs need nothing from this module. The async methods of [`Watcher`] and
//! [`Publisher`](crate::Publisher) work on any executor and yield to other tasks, and
//! [`tokio::time::timeout`] can limit their waits:
//!
//! ```
//! use kvwatch::{Builder, Change, Selector};
//! use std::time::Duration;
//! use tokio::time::timeout;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let mut watcher = hub.watch(Selector::prefix("app/"))?;
//! publisher.publish_async(Change::put("app/a", "1")).await?;
//! let event = timeout(Duration::from_secs(5), watcher.recv_async()).await??;
//! assert_eq!(event.key(), "app/a");
//! # Ok(())
//! # }
//! ```
//!
//! A [`WatchStream`] also consumes tokio's budget ([`tokio::task::coop`]). Each receive takes one unit, and a task
//! yields when its budget is exhausted. Its methods have the same cancel safety as those of the watcher.
//!
//! A task that selects from thousands of busy watchers should use that stream. All such streams share the task's
//! budget, while each [`Watcher`] counts only its own events.
//!
//! Like all tokio timers, timeouts panic outside a runtime with time enabled. A clock paused with
//! `tokio::time::pause` advances to the next timeout as soon as all tasks are idle, even while the
//! thread from [`Builder::spawn`](crate::Builder::spawn) is still dispatching. In such a test, run the
//! dispatcher as a task with [`Dispatcher::run_async`](crate::Dispatcher::run_async).

mod replay;
mod turn;

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use ::tokio::{task, time};
use futures_core::stream::{FusedStream, Stream};

use crate::timed::timed;
use crate::{Batch, Event, Hub, RecvError, RecvTimeoutError, Revision, WaitError, Watcher};
#[doc(hidden)]
pub use {replay::Paced, turn::Turn};

timed! {
    /// A stream over a watcher that consumes tokio's budget, and has timeouts on its clock. If you need neither,
    /// use the [`Watcher`] itself, which is also a stream.
    ///
    /// ```
    /// use kvwatch::tokio::WatchStream;
    /// use kvwatch::{Builder, Change, RecvTimeoutError};
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut events = WatchStream::from(hub.watch("a")?);
    /// let nothing = events.recv_timeout(Duration::from_millis(1)).await;
    /// assert_eq!(nothing, Err(RecvTimeoutError::Timeout));
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(events.recv().await?.revision(), 1);
    /// # Ok(())
    /// # }
    /// ```
    in_budget, time::timeout, task::yield_now
}

/// tokio defers the wake of a poll that finds no budget until its driver has run. After this many such polls in a row,
/// the task is woken at once, so that `select_all` yields. Otherwise it would poll each of its thousands of streams in
/// vain whenever the budget is used up.
const DEFERRED_WAKES: u32 = 16;

thread_local! {
    /// The futures in a row that found no budget.
    static REFUSED: Cell<u32> = const { Cell::new(0) };
}

/// Runs a future whose last poll takes one unit of the task's budget. If that is used up, the future is not
/// polled, and the task is woken again after the other tasks have run.
async fn in_budget<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|cx| {
        let Poll::Ready(budget) = task::coop::poll_proceed(cx) else {
            let refused = REFUSED.get();
            REFUSED.set(refused.saturating_add(1));
            if refused >= DEFERRED_WAKES {
                cx.waker().wake_by_ref();
            }
            return Poll::Pending;
        };
        REFUSED.set(0);
        let polled = future.as_mut().poll(cx);
        if polled.is_ready() {
            budget.made_progress();
        }
        polled
    })
    .await
}
