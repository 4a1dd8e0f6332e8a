//! The cost of a watch: memory, latency, and the threads that do the work.
//!
//! See also [`Builder`](crate::Builder), [`Publisher`](crate::Publisher), [`Overflow`](crate::Overflow),
//! [`Filter`](crate::Filter).
//!
//! [apply-loop-benchmark]: https://github.com/kvwatch/kvwatch/blob/main/docs/internals/benchmark-tables.md#the-apply-loop-of-an-idle-raft-node
//! [crowd-benchmark]: https://github.com/kvwatch/kvwatch/blob/main/docs/internals/benchmark-details.md#a-crowd-of-watchers
//! [isolation]: crate::guide::guarantees#a-task-blocks-or-a-thread-gets-no-cpu-time
//! [resume-benchmark]: https://github.com/kvwatch/kvwatch/blob/main/docs/internals/benchmark-tables.md#a-watcher-that-catches-up-from-the-history
//! [resumes-benchmark]: https://github.com/kvwatch/kvwatch/blob/main/docs/internals/benchmark-details.md#a-crowd-of-watchers
//! [setups-benchmark]: https://github.com/kvwatch/kvwatch/blob/main/docs/internals/benchmark-tables.md#shared-runtimes-shared-events-and-borrowed-keys
//! [visible]: crate::guide::guarantees#a-published-event-is-not-visible-yet
#![doc = include_str!("cost.md")]
