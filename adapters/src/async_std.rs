//! Timeouts on async-std's timers. Requires the `async-std` feature.
//!
//! async-std is discontinued (RUSTSEC-2025-0052), and its authors recommend smol. This module is for programs
//! that still use async-std. They need it only for timeouts: a [`Watcher`] and a
//! [`Publisher`](crate::Publisher) have async methods that work on every executor.
//!
//! ```
//! use async_std::future::timeout;
//! use kvwatch::{Builder, Change, Selector};
//! use std::time::Duration;
//!
//! # async_std::task::block_on(async {
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let mut watcher = hub.watch(Selector::prefix("app/"))?;
//! publisher.publish_async(Change::put("app/a", "1")).await?;
//! let event = timeout(Duration::from_secs(5), watcher.recv_async()).await??;
//! assert_eq!(event.key(), "app/a");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```

use std::convert::identity;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use ::async_std::{future, task};
use futures_core::stream::{FusedStream, Stream};

use crate::timed::timed;
use crate::{Batch, Event, Hub, RecvError, RecvTimeoutError, Revision, WaitError, Watcher};

timed! {
    /// A stream over a watcher, with timeouts. If you need none, use the [`Watcher`] itself, which is
    /// also a stream. Both yield to other tasks while they are busy.
    ///
    /// ```
    /// use kvwatch::async_std::WatchStream;
    /// use kvwatch::{Builder, RecvTimeoutError};
    /// use std::time::Duration;
    ///
    /// # async_std::task::block_on(async {
    /// let (_publisher, hub) = Builder::new().spawn()?;
    /// let mut events = WatchStream::from(hub.watch("a")?);
    /// let nothing = events.recv_timeout(Duration::from_millis(1)).await;
    /// assert_eq!(nothing, Err(RecvTimeoutError::Timeout));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    identity, future::timeout, task::yield_now
}
