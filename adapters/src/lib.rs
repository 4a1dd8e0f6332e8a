//! A library that adds watches to a key-value store: subscribe to a key, a prefix or a range, and receive its
//! changes in order. It was made for the apply path of a Raft node, and fits any store.
//!
//! **Start here: [Add watches to your store](guide::library).**
//!
//! The store publishes each change after committing it. Watchers receive it on any thread, or in a task
//! on any runtime:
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
//! # Main types
//!
//! | type | role |
//! | --- | --- |
//! | [`Builder`] | starts an engine |
//! | [`Publisher`] | the store's end: publishes changes and transactions. There is only one, so events have a total order |
//! | [`Hub`] | the consumers' end: registers watchers. Clone it freely |
//! | [`Watcher`] | receives events: blocking, `async`, as an iterator, as a `Stream`, or in batches |
//! | [`Change`] | a put or a delete, as the store publishes it |
//! | [`Event`] | a change with its revision, as a watcher receives it |
//! | [`Selector`] | the keys to watch: a key, a prefix, a range, or several of them |
//! | [`WatchOptions`] | where a watch starts, and what it delivers |
//! | [`Bookmark`] | the position after which a watch resumes |
//! | [`Mirror`] | keeps the current values, and repairs them after a lag |
//!
//! A [`Change`] owns its key and value. To publish slices, use a [`Draft`]. If your store's commit awaits, use a [`Committer`].
//!
//! The modules [`publishing`], [`watching`], [`resuming`], [`errors`] and [`stats`] group the other types by job. You can also
//! import their types from the root, as in `use kvwatch::RecvError`. The root also exports [`Backoff`], [`Committer`], [`Latest`], [`Subscription`],
//! [`WatcherExt`] and [`WorkQueue`].
//!
//! # Falling behind
//!
//! A slow watcher delays nobody. It catches up from an in-memory history, and then returns to live
//! events. If the history no longer has its next event, the watcher receives [`RecvError::Lagged`] with
//! the missed revisions. It can then read the store and continue.
//!
//! # Resuming
//!
//! A consumer saves its watcher's [`Bookmark`], and later resumes after it. To accept bookmarks after a restart, a store keeps its
//! [`resuming::Lineage`]. To resume from further back than the history, it offers its own log as a [`resuming::Replay`].
//!
//! # tokio and async-std
//!
//! A [`Watcher`] is a `Stream`, and it and the [`Publisher`] have async methods. That is enough on any executor, without a feature.
//! Two features add adapters for a runtime:
//!
//! | feature | adds | turn it on |
//! | --- | --- | --- |
//! | `tokio` | faster wakes from task to task, also for a plain `Watcher`, and the stream `kvwatch::tokio::WatchStream` | whenever you use tokio |
//! | `async-std` | `kvwatch::async_std::WatchStream`, with timeouts on the clock of async-std, which is discontinued | if you want those timeouts |
//!
//! `kvwatch::tokio::WatchStream` uses tokio's cooperative budget, and has timeouts on tokio's clock. Use it if one
//! task selects from many busy watchers. Both runtime modules also have `wait_for` with a timeout.
//!
//! With the feature `tokio`, a worker thread that wakes a watcher also spawns an empty task, so that other workers
//! can steal the watcher's task: see [the guarantees](guide::guarantees#empty-tasks-on-tokio).
//!
//! # Built on watchers
//!
//! | type | role |
//! | --- | --- |
//! | [`Subscription`] | resumes where it stopped, even after a crash |
//! | [`Latest`] | delivers only the newest event of each key |
//! | [`WorkQueue`] | merges and retries the jobs of a controller |
//! | [`source::Source`] | a store that another program writes: its hub, its status, and mirrors that outlast a restore |
//!
//! # Guides
//!
//! - [Add watches to your store](guide::library)
//! - [A store with revisions](guide::revisions)
//! - [Choosing a receiver](guide::choosing)
//! - [Multiple writers](guide::writers)
//! - [Testing](guide::testing)
//! - [Graceful shutdown](guide::shutdown)
//! - [Handling errors](guide::errors)
//! - [Guarantees](guide::guarantees)
//! - [The cost of a watch](guide::cost)
//!
//! # Other features
//!
//! All features are off by default.
//!
//! | feature | adds |
//! | --- | --- |
//! | `flume` | a watch that a pool of workers shares |
//! | `metrics` | metrics for Prometheus and other exporters |
//! | `redb` | subscription positions in a redb database |
//! | `serde` | serialization of changes, events and bookmarks |
//! | `tower` | read-your-writes for HTTP clients |

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

#[cfg(feature = "async-std")]
pub mod async_std;
mod backoff;
mod committer;
pub mod decoded;
#[cfg(feature = "flume")]
pub mod flume;
pub mod guide;
pub mod latest;
mod lock_file;
mod log_pause;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod mirror;
pub mod progress;
pub mod publishing;
#[doc(hidden)]
pub mod receives;
pub mod source;
pub mod stream;
pub mod subscription;
mod thread_waker;
#[cfg(any(feature = "async-std", feature = "tokio"))]
mod timed;
#[cfg(feature = "tokio")]
pub mod tokio;
#[cfg(feature = "tower")]
pub mod tower;
pub mod watching;
mod work_queue;

// The front page shows only the types that most programs need.
#[doc(inline)]
pub use kvwatch_core::{
    Bookmark, Builder, Change, Event, Hub, Publisher, Selector, WatchOptions, Watcher,
};
#[doc(inline)]
pub use mirror::Mirror;

// Programs import these from the root too. Rustdoc shows them in their modules.
#[doc(hidden)]
pub use backoff::Backoff;
#[doc(hidden)]
pub use committer::Committer;
#[doc(hidden)]
pub use latest::Latest;
#[doc(hidden)]
pub use stream::WatcherExt;
#[doc(hidden)]
pub use subscription::Subscription;
#[doc(hidden)]
pub use work_queue::WorkQueue;
#[doc(hidden)]
pub use {kvwatch_core::*, lock_file::LockFile, log_pause::LogPause, receives::Items};

/// Errors, lags and the reasons for which a watcher ends. [Handling errors](guide::errors) has the remedies.
pub mod errors {
    pub use kvwatch_core::{
        BookmarkError, BuildError, CommitError, CompactError, EndReason, LagReason, Lagged,
        LineageError, PublishError, PublishErrorKind, RecvError, RecvTimeoutError, ReplayError,
        ReserveError, TryRecvError, WaitError, WatchError,
    };
}

/// Resuming watches after a restart, or from the store's own log.
pub mod resuming {
    pub use kvwatch_core::{Lineage, Replay, ReplayRequest, Replayed};
}

/// The metrics that a [`Hub`] reports.
pub mod stats {
    pub use kvwatch_core::{HistoryStats, Stats, WatcherCounts, WatcherStats};
}
