//! A live, in-memory copy of the keys that a selector matches.
//!
//! Many consumers need the same loop: watch, read the store, skip the events up to the revision of that
//! read, apply the later ones, and reload after a lag. This module implements that loop in two parts.
//! [`Mirror`] is the handle for readers, which is cheap to clone and usable from any thread.
//! [`MirrorDriver`] does the work on the thread or in the task that runs it.
//!
//! ```
//! use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
//! use kvwatch::{Builder, Change, EndReason, Selector};
//! use std::thread;
//! use std::time::Duration;
//!
//! let (mut publisher, hub) = Builder::new().start_revision(41).spawn()?;
//! // Reads the store, which here holds one key and is at revision 41.
//! let read = |_: SnapshotRequest| {
//!     let mut snapshot = Snapshot::at(41);
//!     snapshot.insert("app/port", "80");
//!     Ok::<_, std::io::Error>(snapshot)
//! };
//! let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
//! let driving = thread::spawn(move || driver.run());
//!
//! let written = publisher.publish(Change::put("app/host", "localhost"))?;
//! let view = mirror.wait_for(written, Duration::from_secs(10))?;
//! assert_eq!(view.get("app/host").unwrap(), "localhost");
//! assert_eq!(view.get("app/port").unwrap(), "80");
//!
//! drop(publisher);
//! assert_eq!(driving.join().unwrap()?, EndReason::ShutDown);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! In async code, on any executor, use [`run_async`](MirrorDriver::run_async):
//!
//! ```
//! # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
//! # use kvwatch::{Builder, Change, EndReason, Selector};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (mut publisher, hub) = Builder::new().spawn()?;
//! # type AnyError = Box<dyn std::error::Error + Send + Sync>;
//! # let read = |_: SnapshotRequest| Ok::<_, AnyError>(Snapshot::at(0));
//! let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
//! let driving = tokio::spawn(async move { driver.run_async().await });
//!
//! let written = publisher.publish(Change::put("app/host", "localhost"))?;
//! let view = mirror.wait_for_async(written).await?;
//! assert_eq!(view.get("app/host").unwrap(), "localhost");
//! # drop(publisher);
//! # assert_eq!(driving.await??, EndReason::ShutDown);
//! # Ok(())
//! # }
//! ```
//!
//! # What readers see
//!
//! Readers get a [`View`]: the complete state at one revision. The driver applies whole transactions in
//! order, and swaps in the new state atomically after a reload. Readers never see a partial transaction
//! or reload, and the view's revision never goes backwards. The driver applies all available events
//! together, so not every revision gets its own view.
//!
//! These promises are exact if the store passes its own revision to each publish, and starts its engine with
//! [`Builder::last_commit`](crate::Builder::last_commit). The mirror then *trusts* the revision of a read: it skips the
//! events up to that revision. On an engine without `last_commit`, the mirror decides by the store's calls:
//!
//! - `publish_transactions`, `resync` and `Draft::at` pass the store's revisions. The mirror trusts reads from
//!   the first such call on.
//! - `commit`, `publish`, `publish_transaction` and a draft without `at` let the engine assign the revision. After one
//!   such call, mirrors of that engine never trust a read again, even if the engine has a replay source or sparse revisions.
//! - Before the first publish, the mirror trusts reads only with a source, a `Committer`, sparse revisions or a
//!   [`Replay`](crate::Replay) source. An `epoch` or a lineage does not show who will choose the revisions, and a wrong
//!   guess would skip events.
//!
//! If the engine assigns the revisions, as with `commit` and `publish`, the store counts differently or not at all, so
//! the mirror does not judge the number of a read. It takes the read as current, applies the events that were published
//! during the read, and only then shows the view. This loses no change, unless the read comes from
//! [a replica](crate::guide::library#keep-a-copy). One read is special: an empty one at revision 0 is the state
//! before the first publish, which suits a mirror without a store.
//!
//! A view can then be newer than its revision says, if the mirror lags again while it reads. A store that commits
//! outside of [`Publisher::commit`](crate::Publisher::commit) has a further limit, because a read may contain a commit
//! whose publish is still to come. A state watcher then gets that change twice, and earlier events can undo a part of
//! it until its publish. To avoid that, hold the lock that orders the commits during each read.
//!
//! A view is a persistent map: a change copies only the path to its key. Taking a view costs a short
//! lock and a reference count. Readers and the driver never wait for each other's work.
//!
//! The driver applies each matching event as soon as it runs. A commit that does not match the selector
//! wakes no thread or task. It advances the view's revision only when a reader waits for it
//! ([`Mirror::wait_for`]), or together with the next matching event.

mod catch_up;
mod decode;
mod driver;
mod error;
mod handle;
mod in_memory;
mod judge;
mod map;
mod options;
mod pack;
mod signal;
mod snapshot;
mod state_watcher;
mod tree;
mod view;

pub use driver::{MirrorDriver, Step};
pub use error::{Health, MirrorEnd, MirrorError, MirrorWaitError, WatchStateError};
pub use handle::{Applied, Mirror};
pub use map::{Entry, Raw};
pub use options::MirrorOptions;
#[doc(hidden)]
pub use pack::pack;
pub use signal::MirrorCloser;
pub use snapshot::{ReadAsync, Snapshot, SnapshotReader, SnapshotRequest, read_async};
pub use state_watcher::{StateEvent, StateWatcher};
pub use view::{Difference, View, ViewIter};
