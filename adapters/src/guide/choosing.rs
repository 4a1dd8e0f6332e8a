//! Choosing a receiver.
//!
//! | your code | use |
//! | --- | --- |
//! | reacts to each change | [`Watcher`](crate::Watcher) |
//! | reads the current values, always up to date | [`Mirror`](crate::Mirror) |
//! | starts with the current values, and then follows each change | [`StateWatcher`](crate::mirror::StateWatcher) |
//! | resumes where it stopped, even after a crash | [`Subscription`](crate::Subscription) |
//! | needs only the newest value of each key | [`Latest`](crate::Latest) |
//! | needs only to know which keys have changed | [`Latest::keys`](crate::Latest::keys) |
//! | reconciles the world with the store, and retries failures | [`WorkQueue`](crate::WorkQueue), fed by a `StateWatcher` |
//! | shares the events among workers | `flume::forward`, with the `flume` feature |
//!
//! If you are unsure, start with a `Watcher`. All receivers have the same methods, including the typed
//! receivers for redb, SQLite and etcd:
//!
//! | to | call |
//! | --- | --- |
//! | wait on a thread | `recv`, `recv_timeout`, `recv_deadline`, `iter` |
//! | wait in a task, and yield to other tasks when busy | `recv_async`, or the stream's `next` |
//! | take the published events, and wait for no further one | `try_recv`, `try_iter` |
//! | write a future by hand | `poll_recv` |
//! | resume later | `bookmark` |
//!
//! To pass messages between tasks, use a channel. For the latest state of a single value,
//! `tokio::sync::watch` is smaller and faster.
//!
//! A program that also writes to the store can skip its own writes with
//! [`WatchOptions::not_by`](crate::WatchOptions::not_by).
//!
//! # Comparison
//!
//! | | every change | the state first | whole transactions | after a restart |
//! | --- | --- | --- | --- | --- |
//! | [`Watcher`](crate::Watcher) | yes | no | with [`recv_batch`](crate::Watcher::recv_batch) or [`transactions`](crate::Watcher::transactions) | resumes from a [`Bookmark`](crate::Bookmark) that you store |
//! | [`Subscription`](crate::Subscription) | yes | no | in batches | resumes automatically |
//! | [`StateWatcher`](crate::mirror::StateWatcher) | yes | yes | no | starts with the state |
//! | [`Mirror`](crate::Mirror) | no | yes | each view is one revision | reads the store |
//! | [`Latest`](crate::Latest) | the newest of each key | no | no | starts over |
//!
//! # Settings
//!
//! Use a [`Mirror`](crate::Mirror). Its views are consistent, and taking one never waits. To parse each value
//! once for all readers, use [`Mirror::watch_decoded`](crate::Mirror::watch_decoded). A mirror needs a function that reads
//! your store at one revision:
//!
//! ```
//! use kvwatch::mirror::{Snapshot, SnapshotRequest};
//! use kvwatch::{Builder, Change, Mirror, Selector};
//! use std::time::Duration;
//!
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0)); // The store is empty.
//! let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("settings/"), read)?;
//! std::thread::spawn(move || driver.run());
//!
//! let revision = publisher.publish(Change::put("settings/port", "80"))?;
//! let view = mirror.wait_for(revision, Duration::from_secs(60))?;
//! assert_eq!(view.get("settings/port").unwrap(), "80");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Cache invalidation
//!
//! Use a [`Watcher`](crate::Watcher). Remove the key of each event, and clear the cache after a lag:
//!
//! ```
//! use kvwatch::{Builder, Change, RecvError, Selector};
//! use std::collections::HashMap;
//!
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let mut watcher = hub.watch(Selector::prefix("user/"))?;
//! let mut cache = HashMap::from([("user/7".to_owned(), "an expensive page")]);
//! publisher.publish(Change::put("user/7", "a new name"))?;
//! drop(publisher);
//!
//! loop {
//!     match watcher.recv() {
//!         Ok(event) => _ = cache.remove(&event.key().to_string()),
//!         Err(RecvError::Lagged(_)) => cache.clear(),
//!         Err(RecvError::Closed(_)) => break cache.clear(),
//!     }
//! }
//! assert!(cache.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A reader can insert a stale value after its invalidation has already arrived. To prevent that race,
//! record [`hub.revision()`](crate::Hub::revision) before you read the store, and discard the value if
//! the watcher has seen a later event for the key or a later lag.
//!
//! # An audit log
//!
//! Use a [`Subscription`](crate::Subscription) on a store with a [`Replay`](crate::Replay) source, so
//! that a restart leaves no gap. If a lag still arrives, log it: it names the missing revisions.
//!
//! # A user interface
//!
//! Render the views of a [`Mirror`](crate::Mirror), and wait for the next one with
//! [`wait_for_change`](crate::Mirror::wait_for_change). A slow display skips intermediate states. To
//! show changes instead of a state, such as flashing prices, use [`Latest`](crate::Latest). It merges
//! only while you receive from it, so it can lag like any watcher. The `sse` example sends transactions to browsers.
//!
//! # Workers
//!
//! The `flume` feature forwards a watcher into a channel that workers share. If a job must survive a
//! crash, use a [`Subscription`](crate::Subscription) instead, and acknowledge each finished job.
//!
//! # A controller
//!
//! Feed a [`WorkQueue`](crate::WorkQueue) from a [`StateWatcher`](crate::mirror::StateWatcher), as the
//! `controller` example does. The queue merges repeated changes of a key into one job.
