//! Watchers for an existing etcd cluster: one watch at etcd serves any number of watchers in this process.
//!
//! ```no_run
//! use kvwatch::{EndReason, RecvError};
//! use kvwatch_etcd::source::EtcdSource;
//!
//! # async fn watch() -> Result<(), Box<dyn std::error::Error>> {
//! let members = ["http://10.0.0.1:2379", "http://10.0.0.2:2379"];
//! let (hub, mut source, driver) = EtcdSource::to(members).prefix("app/").connect().await?;
//! tokio::spawn(driver.run());
//!
//! let mut port = hub.watch("app/port")?;
//! loop {
//!     match port.recv_async().await {
//!         Ok(event) => println!("{:?} at revision {}", event.value(), event.revision()),
//!         Err(RecvError::Lagged(missed)) => println!("{missed}"),
//!         // A backup of etcd was restored: its keys are in a new hub.
//!         Err(RecvError::Closed(EndReason::SourceReset)) => {
//!             port = source.hub_changed().await.watch("app/port")?;
//!         }
//!         Err(ended) => return Err(ended.into()),
//!     }
//! }
//! # }
//! ```
//!
//! In tasks, use `recv_async`. [`Watcher::recv`](kvwatch::Watcher::recv) blocks its thread, which the driver
//! may need.
//!
//! Revisions are etcd's own. Watchers keep every promise of kvwatch while members fail:
//!
//! | at etcd | local watchers get |
//! | --- | --- |
//! | a member or a connection fails, or the leader changes | a delay |
//! | events are compacted before the source has seen them | a lag that [heals](kvwatch::Lagged::heals), then the difference; a plain lag if that has more than 100,000 changes, or the source [keeps no keys](SourceCache::Nothing) |
//! | a backup was restored, or the address leads to another cluster | [`SourceReset`](kvwatch::EndReason::SourceReset); [`SourceHandle::hub`] is a new hub. [`OnDivergence`] has other ways |
//!
//! To continue after a restart of the process, keep the bookmarks of the consumers and the source's
//! [`Cursor`].
//!
//! # How it works
//!
//! The source must never miss a change, and never mistake another history for its own.
//!
//! - The cluster ID does not identify a history. A restored backup keeps the ID, and after enough writes its revision
//!   overtakes the source's. A new connection therefore resumes *at* the last revision that had an event, and compares
//!   that event with the published one. If there is no such revision, or its event does not arrive within two seconds, the
//!   source counts the keys at its revision and compares the most recently changed ones.
//! - Only a linearizable read proves that the history has diverged. A lagging member proves nothing.
//! - When a request sorts a range or filters it by revision, etcd up to 3.6 loads the whole range with its values. To
//!   avoid that, the source reads keys in pages that fit into one message, and fetches the newest changes by name.
//! - Reads that check for a stalled watch use at most 5 % of the time.

// To read the code, start with `machine`, which decides what to do next. `session` performs its requests to etcd,
// and `driver` publishes the results. `freshness` and `proofs` establish how far the hub may be behind.
pub(crate) mod addresses;
mod answers;
mod audit;
mod backlog;
mod blocking;
mod cache;
mod connection;
mod copies;
mod cursor;
mod driver;
mod error;
mod freshness;
mod handle;
#[cfg(test)]
pub(crate) mod late_member;
mod machine;
mod members;
#[cfg(feature = "metrics")]
pub mod metrics;
mod mirror;
mod open_watch;
mod options;
mod page_size;
mod pages;
mod previous;
mod prints;
mod proofs;
mod reads;
mod recent;
mod session;
mod silence;
mod window;

#[cfg(feature = "proxy")]
pub(crate) use answers::{Abilities, from_etcd, is_compacted};
pub use blocking::BlockingDriver;
pub use cache::SourceCache;
pub use cursor::{Cursor, InvalidCursor};
pub use driver::SourceDriver;
pub use error::{ConnectError, Divergence, OnDivergence, SourceEnd, SyncError, ValueTooLarge};
pub use handle::{SourceHandle, SourceState, SourceStatus};
pub use kvwatch::source::SourceStateWatcher;
#[cfg(feature = "proxy")]
pub(crate) use members::endpoint_url;
pub use mirror::{SourceMirror, SourceMirrorDriver};
#[cfg(feature = "proxy")]
pub(crate) use open_watch::OpenWatch;
pub use options::EtcdSource;
pub use reads::SourceReader;
