//! What a watcher can rely on, and what the store must do in return.
//!
//! | promise | a watcher can rely on | the store must |
//! | --- | --- | --- |
//! | ordered | revisions never go backwards | publish in commit order: see [writers](crate::guide::writers) |
//! | unique | no event arrives twice. After a restart, events after the last bookmark arrive again | publish each change once |
//! | reliable | every matching event arrives, or a [`Lagged`](crate::Lagged) in its place names the missed revisions | publish every commit, or report it with [`lost`](crate::Publisher::lost) |
//! | atomic | the events of a transaction arrive together, and no lag splits them | publish a transaction with one call |
//! | resumable | a watch from a past revision starts there, or fails immediately and names the oldest available revision | keep a log of the events that the history evicts: [`Replay`](crate::Replay) |
//! | bookmarkable | everything up to [`bookmark`](crate::Watcher::bookmark) was delivered or reported as missed | keep its revisions and its [`Lineage`](crate::Lineage) across restarts |
//! | exact start | a new watch delivers exactly the events published after the call | commit a change before it publishes it |
//! | isolated | a slow, stuck, leaked or panicking watcher delays nobody and holds a bounded amount of memory | – |
//! | clean | a dropped watcher is removed immediately. A shutdown first delivers everything published | – |
//! | no hidden resources | an engine has one thread: the one from [`spawn`](crate::Builder::spawn), or your own. A second one exists only while tasks wait for an [unavailable](crate::ReplayError::Unavailable) log | – |
//! | visible | once `publish` has returned, neither [`Empty`](crate::TryRecvError::Empty) nor the end of a [drain](crate::Watcher::drain) precedes its event. A poll may be pending, and a timeout may expire | for `Empty`: keep its log available, and [inline dispatch](crate::Builder::inline_dispatch) on |
//!
//! # A task blocks, or a thread gets no CPU time
//!
//! A handler or a commit that blocks its thread delays no watcher that has another thread to run on. Isolation
//! has these limits:
//!
//! | case | effect | remedy |
//! | --- | --- | --- |
//! | handlers or commits block every thread of an executor | its tasks take turns, a publishing task included. tokio may then run a task that another thread has woken only after 61 turns | a thread of its own for the store, and `spawn_blocking` for handlers |
//! | a thread is descheduled while it holds a lock of the engine, as at a low priority on a busy machine | other watchers wait until it runs again, also in a `try_` receive, and so may the publisher | equal priorities. With [`inline_dispatch(false)`](crate::Builder::inline_dispatch), watchers hold locks only for moments |
//! | a watcher blocks while a busy publisher leaves the dispatching to it | other watchers wait for up to two polls of the dispatcher's thread, which sleeps for 50 µs between them | none is needed |
//! | a watcher has [`Overflow::Cancel`](crate::Overflow::Cancel), or the history is smaller than the ingress | the publisher dispatches before a quarter of that queue could pile up, and waits for a dispatch that is under way. With `capacity_bytes` below 1 MiB, it does so in each publish. It also wakes each task with `Cancel` whose queue is a quarter full | a larger capacity, or the default overflow and history |
//! | a waker blocks | it stops the thread that calls it: the publisher's, the dispatcher's or a watcher's | wakers of executors never block |
//! | the dispatcher is [a task](crate::Dispatcher::run_async), or never runs | a task that blocks can hold back the dispatcher, or a task that it has woken. Without inline dispatch, no idle worker of tokio wakes up, so timers wait too, as with tokio's own channels | [`spawn`](crate::Builder::spawn) |
//! | a tokio task blocks, and no other worker runs out of tasks | the tasks that are queued on the blocked worker wait, as with tokio's own channels. A publishing task can be one of them | `spawn_blocking` or `block_in_place` |
//! | a tokio task publishes while it has entered another runtime, and then blocks | one task that it woke waits until it yields | drop the `EnterGuard` first |
//! | the feature `tokio` is off, and a tokio runtime is busy | tasks wait about 200 µs for each task that was woken before them, a publishing task included. A fast task with `Overflow::Cancel` can overflow meanwhile | turn the feature on |
//! | the feature is off, and a tokio task blocks after it changes a source's status, or on a worker with a custom `thread_name` | one task that it woke waits until it yields | turn the feature on |
//!
//! # The store crashes between a commit and its publish
//!
//! The watchers in this process are gone too, so nobody has seen a later event. Restart the engine with
//! the store's last committed revision ([`start_revision`](crate::Builder::start_revision)) and its
//! [`Lineage`](crate::Lineage). Do not publish the commit again. A consumer that resumes from its
//! bookmark gets the commit from the store's log. Without a log, its watch fails with
//! [`Compacted`](crate::WatchError::Compacted), and it reads the store.
//!
//! # The store loses its last commits
//!
//! Consumers may have seen them. With a [`Lineage`](crate::Lineage), the engine refuses their bookmarks
//! with [`RolledBack`](crate::WatchError::RolledBack), and they read the store. Without one, they
//! silently miss the new commits that reuse those revisions.
//!
//! # A consumer crashes between an event and its effect
//!
//! | the bookmark is stored | after a crash |
//! | --- | --- |
//! | after the effect | events arrive again: at least once |
//! | in the same transaction as the effect, for whole transactions | exactly once: `RedbPositions::store_in` |
//! | before the effect | events can be lost. Never do this |
//!
//! # The store's state jumps
//!
//! A Raft follower that installs a snapshot has not seen every entry. It publishes the difference with
//! [`resync`](crate::Publisher::resync). Watchers get a lag that [heals](crate::Lagged::heals), then
//! the difference. Before a store is restored from a backup, it calls
//! [`reset`](crate::Publisher::reset). Its next engine has a new epoch.
//!
//! # The publisher drops events
//!
//! [`publish_lossy`](crate::Publisher::publish_lossy) never waits for capacity. Every watcher gets a lag
//! for the changes that it drops.
