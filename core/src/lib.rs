//! The engine of [kvwatch](https://docs.rs/kvwatch): watches for any key-value store or replicated state
//! machine.
//!
//! This crate is the engine. Programs use the crate `kvwatch`, which re-exports it, and adds the toolkit around it:
//! mirrors, sources and subscriptions, and the adapters for async runtimes.
//!
//! ```
//! use kvwatch_core::{Builder, Change, Selector};
//!
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let mut watcher = hub.watch(Selector::prefix("app/"))?;
//! publisher.publish(Change::put("app/port", "80"))?;
//! assert_eq!(watcher.recv()?.value().unwrap(), "80");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Builder`] starts an engine. [`Publisher`] is the store's end. [`Hub`] registers a [`Watcher`].
//!
//! # For contributors
//!
//! An event passes these files, in this order. The code calls the publisher's queue the *ingress*.
//!
//! ```text
//!  Publisher        publisher/publish.rs  capacity, claim, send; engine/chunk.rs for transactions
//!    │              engine/sequencer.rs   who numbers, and which writes are in doubt or unpublished
//!    ▼              registry/interest.rs  does any watcher want the key?
//!  ingress          engine/ingress.rs     batches of records (log/records.rs), bounded
//!    ▼              engine/scheduler.rs   which thread dispatches, and which one wakes
//!  dispatch         engine/dispatch.rs    one segment (log/segment.rs) at a time
//!    ├─▶ history    log/history.rs        bounded by events and bytes
//!    ▼
//!  registry         registry.rs           which watchers match: registry/index.rs
//!    ▼
//!  queue            registry/queue.rs     runs of records (log/runs.rs), bounded
//!    ▼              watcher/receive.rs    engine/catch_up.rs reads the history, or the store's log
//!  Watcher          watcher.rs            delivers an Event (event.rs) or a Batch (batch.rs)
//! ```
//!
//! Revisions that never reach the engine take the same path as a *gap*. `publisher/gaps.rs` reports it, and `log/gap.rs`
//! says what each watcher sees of it.
//!
//! Imports point one way: the public types use `engine`, which uses `event`, `registry` and `log`, which use
//! plain data (`change`, `selector`, `options`, `error`, ..) and `sync`. A watcher's queue is in `registry`,
//! which owns the queues. `event` is public, but sits below the engine because it is plain data.
//! [docs/internals/design.md](https://github.com/kvwatch/kvwatch/blob/main/docs/internals/design.md) has the architecture, its
//! terms, and the reasons.

#![forbid(unsafe_code)]

// The README's example is tested.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

mod batch;
mod bookmark;
mod builder;
mod change;
mod dispatcher;
mod end;
mod engine;
mod error;
mod event;
mod hidden;
mod hub;
mod id;
mod lagged;
mod log;
#[cfg(any(kvwatch_loom, kvwatch_shuttle))]
#[cfg(test)]
mod models;
mod options;
mod publisher;
mod reached;
mod registry;
mod replay;
mod selector;
#[cfg(feature = "serde")]
mod serialize;
mod stats;
mod sync;
#[cfg(test)]
mod tests;
mod unwatched;
mod watcher;

pub use batch::{Batch, BatchIter, Transaction};
pub use bookmark::{Bookmark, BookmarkError, Lineage, LineageError};
pub use bstr::BStr;
pub use builder::Builder;
pub use bytes::Bytes;
pub use change::{Change, EventKind, MAX_REVISION, PrevValue, Revision};
pub use dispatcher::Dispatcher;
pub use end::EndReason;
pub use error::{
    BuildError, CompactError, Entries, PublishError, PublishErrorKind, RecvError, RecvTimeoutError,
    ReplayError, TryRecvError, WaitError, WatchError,
};
pub use event::{Event, EventRef};
#[doc(hidden)]
pub use hidden::{Numbering, ReplayJob, WakerList, WakerListener, wake_tasks};
pub use hub::{Hub, Waited};
pub use id::WatcherId;
pub use lagged::{LagReason, Lagged};
pub use options::{Filter, Overflow, WatchOptions, Writer};
pub use publisher::{CommitError, Draft, Lossy, Permit, Publisher, PublisherBy, ReserveError};
pub use reached::Reached;
pub use replay::{Replay, ReplayRequest, Replayed};
pub use selector::{Selector, SelectorPart};
pub use stats::{HistoryStats, Stats, WatcherCounts, WatcherStats};
pub use unwatched::Unwatched;
pub use watcher::{Closer, Iter, TryIter, Watcher, stream};
