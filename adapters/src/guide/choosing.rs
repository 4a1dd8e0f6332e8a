//! Which receiver for which job.
//!
//! | your code | use |
//! | --- | --- |
//! | reacts to each change | [`Watcher`](crate::Watcher) |
//! | reads the current values, always up to date | [`Mirror`](crate::Mirror) |
//! | starts with the current values, and then follows each change | [`StateWatcher`](crate::mirror::StateWatcher) |
//! | continues where it stopped, even after a crash | [`Subscription`](crate::Subscription) |
//! | needs only the newest value of each key | [`Latest`](crate::Latest) |
//! | needs only to know which keys have changed | [`Latest::keys`](crate::Latest::keys) |
//! | makes the world match the store, and tries again what fails | [`WorkQueue`](crate::WorkQueue), fed by a `StateWatcher` |
//! | shares the events among workers | `flume::forward`, with the feature `flume` |
//!
//! If you are not sure, start with a `Watcher`. Every receiver of items has the same methods, also the typed
//! receivers of redb, SQLite and etcd:
//!
//! | to | call |
//! | --- | --- |
//! | wait on a thread | `recv`, `recv_timeout`, `recv_deadline`, `iter` |
//! | wait in a task, and yield to other tasks when busy | `recv_async`, or `next` of the stream |
//! | never wait | `try_recv`, `poll_recv` |
//! | resume later | `bookmark` |
//!
//! For messages between tasks, use a channel. If there is one value and only the newest counts,
//! `tokio::sync::watch` is smaller and faster.
//!
//! If a program writes to the store too, [`WatchOptions::not_by`](crate::WatchOptions::not_by) leaves out its
//! own writes.
//!
//! # What they deliver
//!
//! | | every change | the state first | whole transactions | after a restart |
//! | --- | --- | --- | --- | --- |
//! | [`Watcher`](crate::Watcher) | yes | no | with [`recv_batch`](crate::Watcher::recv_batch) or [`transactions`](crate::Watcher::transactions) | continues after a [`Bookmark`](crate::Bookmark) that you keep |
//! | [`Subscription`](crate::Subscription) | yes | no | in batches | continues by itself |
//! | [`StateWatcher`](crate::mirror::StateWatcher) | yes | yes | no | starts with the state |
//! | [`Mirror`](crate::Mirror) | no | yes | each view is one revision | reads the store |
//! | [`Latest`](crate::Latest) | the newest of each key | no | no | starts anew |
//!
//! # Settings
//!
//! Use a [`Mirror`](crate::Mirror). Its views are consistent, and taking one never waits. To parse each value
//! once for all readers, use [`Mirror::watch_decoded`](crate::Mirror::watch_decoded).
//!
//! # A cache to invalidate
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
//! A reader can put an old value into the cache after its event has removed it. To prevent that, note
//! [`hub.revision()`](crate::Hub::revision) before you read the store. Drop the value if the watcher has seen
//! a later event of the key, or a later lag.
//!
//! # An audit log
//!
//! Use a [`Subscription`](crate::Subscription) on a store with a [`Replay`](crate::Replay) source. A restart
//! then leaves no hole. If a lag arrives nevertheless, log it: it names the missing revisions.
//!
//! # A user interface
//!
//! Show the views of a [`Mirror`](crate::Mirror), and wait for the next one with
//! [`wait_for_change`](crate::Mirror::wait_for_change). A slow display skips the states in between. To show
//! changes rather than a state, such as prices that blink, use [`Latest`](crate::Latest). The example `sse`
//! sends transactions to browsers.
//!
//! # Workers
//!
//! The feature `flume` forwards a watcher into a channel that workers share. If a job must survive a crash,
//! use a [`Subscription`](crate::Subscription) instead, and acknowledge each finished job.
//!
//! # A controller
//!
//! Feed a [`WorkQueue`](crate::WorkQueue) from a [`StateWatcher`](crate::mirror::StateWatcher), as the
//! example `controller` does. It looks at each changed key once, however often the key changed.
