//! Watches for your own key-value store: subscribe to a key, a prefix or a range, and receive every change,
//! in order, once.
//!
//! **Start here: [which receiver for which job](guide::choosing).**
//!
//! The store publishes each change after its commit. Watchers receive on any thread, and in tasks of any
//! runtime:
//!
//! ```
//! use kvwatch::{Builder, Change, Selector};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let mut watcher = hub.watch(Selector::prefix("app/"))?;
//!
//! publisher.publish(Change::put("app/port", "80"))?;
//! publisher.publish(Change::put("app/port", "81"))?;
//!
//! println!("{:?}", watcher.recv()?); // On a thread.
//! println!("{:?}", watcher.recv_async().await?); // In a task.
//! # Ok(())
//! # }
//! ```
//!
//! # The types
//!
//! | type | role |
//! | --- | --- |
//! | [`Builder`] | starts an engine |
//! | [`Publisher`] | the store's end: publishes changes and transactions. There is one, so events have one order |
//! | [`Hub`] | the consumers' end: registers watchers. Clone it freely |
//! | [`Watcher`] | receives events: blocking, `async`, as an iterator, as a `Stream`, or in batches |
//! | [`Mirror`], [`Subscription`], [`Latest`], [`WorkQueue`] | receivers for [other jobs](guide::choosing) |
//!
//! # Falling behind
//!
//! A slow watcher delays nobody. It reads older events from a history in memory, and returns to live ones
//! when it has caught up. If the history no longer has its next event, the watcher receives
//! [`RecvError::Lagged`] in its place, with the revisions that it missed. Read the store then, and continue.
//!
//! # Guides
//!
//! - [Where several writers publish](guide::writers)
//! - [Testing code that watches](guide::testing)
//! - [Shutting down with open streams](guide::shutdown)
//! - [What each error means](guide::errors)
//! - [What a watcher can rely on](guide::guarantees)
//! - [What a watch costs](guide::cost)
//!
//! # Features
//!
//! None is on by default, and none is needed for `async` code.
//!
//! | feature | adds |
//! | --- | --- |
//! | `tokio` | wrappers that take part in tokio's budget and use its clock |
//! | `flume` | a watch that a pool of workers shares |
//! | `metrics` | figures for Prometheus and others |
//! | `redb` | the positions of subscriptions in a database of redb 4. For redb 5, use `kvwatch-redb` |
//! | `serde` | changes, events and bookmarks as JSON and other formats |
//! | `tower` | HTTP clients that read their own writes |
//! | `async-std` | timeouts on the clock of async-std, which is discontinued |

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

mod async_publisher;
#[cfg(feature = "async-std")]
pub mod async_std;
mod backoff;
pub mod decoded;
#[cfg(feature = "flume")]
pub mod flume;
pub mod guide;
pub mod latest;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod mirror;
mod poll_budget;
pub mod progress;
#[doc(hidden)]
pub mod receives;
pub mod stream;
pub mod subscription;
mod thread_waker;
#[cfg(any(feature = "async-std", feature = "tokio"))]
mod timed;
#[cfg(feature = "tokio")]
pub mod tokio;
#[cfg(feature = "tower")]
pub mod tower;
mod work_queue;

pub use async_publisher::AsyncPublisher;
pub use backoff::Backoff;
pub use kvwatch_core::*;
pub use latest::Latest;
pub use mirror::{Mirror, MirrorDriver};
pub use receives::Items;
pub use stream::WatcherExt;
pub use subscription::Subscription;
pub use work_queue::WorkQueue;
