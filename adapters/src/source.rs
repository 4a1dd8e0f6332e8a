//! Stores that other programs write, such as etcd, SQLite or another kvwatch server, behind one interface.
//!
//! A *follower* is the thread or task that reads the store's changes, and hands them to a [`Sink`]. Consumers get a
//! [`Source`], which has the current hub, and tells whether its data is current. After a restore of the store, the
//! source continues with a new hub. This module needs no runtime.
//!
//! The follower regularly [proves](Sink::fresh) that it has caught up with the store. The last proof gives the source
//! its *age*: at an age of 3 s, the source has every commit from more than 3 s ago. The source is *live* only while its
//! age is within a *bound*, [`stale_after`](Freshness::stale_after). A slow or stuck follower thus makes the source
//! *stale* without having to report anything. A source whose follower gives no proofs has no age, and turns stale only
//! if that follower reports a problem. A timer thread watches the age, but runs only while somebody waits for the
//! status to change.
//!
//! ```
//! use kvwatch::source::{Sink, Status, Update};
//! use kvwatch::{Builder, Change};
//!
//! let mut sink = Sink::new(Builder::new().spawn()?.0);
//! let source = sink.source();
//! let mut watcher = source.hub().watch("port")?;
//!
//! sink.live();
//! sink.apply(Update::Transactions(vec![(1, vec![Change::put("port", "80")])]))?;
//! assert_eq!(watcher.recv()?.value().unwrap(), "80");
//!
//! let _delay = sink.failed(std::io::Error::other("connection refused"));
//! assert!(matches!(source.status(), Status::Stale { .. }));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | what happens | [`Status`] | watchers | a [`SourceMirror`] |
//! | --- | --- | --- | --- |
//! | the store is unreachable | stale | wait | keeps its state |
//! | the source's age exceeds the bound, but nothing has failed | stale, and [only behind](Status::is_behind) | get changes late | follows late |
//! | the store denies the follower access | refused | wait | keeps its state |
//! | the store no longer has changes that the follower missed | live | get a lag | reads the state, or applies the difference |
//! | the store was restored or replaced | stale, then live | end with [`SourceReset`](crate::EndReason::SourceReset) | reads the new state |
//! | the source is closed, or cannot continue | ended | end | keeps its state |
//!
//! **A mirror's state stays readable in every status.** Check the [`Status`] before you serve it.
//!
//! # Rules for followers
//!
//! 1. **Report a failed read as a failure.** Call [`Sink::failed`], and try again. Never conclude from a timeout or
//!    an unknown error that changes are gone, that the store is empty, or that access is denied. If the store itself
//!    answers "permission denied", **call [`Sink::refused`] instead**. If it answers "compacted", follow rule 3.
//! 2. **Fail fast when opening, and retry afterwards.** Create the sink only once the store has responded. From then
//!    on, report a [refusal](Sink::refused) only if it comes from the store itself. A proxy's 404 or login page is an
//!    outage.
//! 3. **Recover in one way.** If you may have missed changes, read the state again and publish the
//!    [difference](Update::Resync), or report a [lag](Update::Lost).
//! 4. **Show when data is stale.** A server that serves a source must tell its health checks and clients when the
//!    source is not live.
//! 5. **Publish only data that you are sure of.** The data of a stale source may be old, but must never be wrong.
//! 6. **Reopen a store behind the same handle.** Code that opens a store again should use [`Sink::from_origin`], so
//!    that consumers keep one [`Source`] with one status.

mod freshness;
mod handle;
mod mirror;
mod reader;
mod shared;
mod sink;
mod state_watcher;
mod status;
#[cfg(test)]
mod tests;

pub use freshness::{Freshness, Probes};
pub use handle::Source;
pub use mirror::{SourceMirror, SourceMirrorDriver};
pub use reader::SourceReader;
pub use sink::{Sink, Update};
pub use state_watcher::SourceStateWatcher;
pub use status::{Behind, SourceError, Status};
