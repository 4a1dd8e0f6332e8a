//! Reads of the store's own log, shared by the watchers that need them at about the same time.
//!
//! ```text
//!   reader         one watcher's way to its next step
//!     job            reads for tasks, one at a time on a thread that may block
//!       read           one read, and what its errors mean
//!         shared         the state that these watchers share
//!           tickets        the tasks that wait for a step
//!             gathering      one watcher's few events in many steps
//!           outage         how long a watcher waits for an unavailable log
//!           recent         the steps that were read last
//!           crowd          whether the next read is for one selector or for all keys
//!             step           one checked step, and a watcher's events in it
//! ```
//!
//! After a restart, every client of a server resumes at once, each with its own keys. They then cost about one
//! pass over the log. The memory is freed once the last of them has caught up.

mod crowd;
mod gathering;
pub(crate) mod job;
pub(crate) mod outage;
mod read;
pub(crate) mod reader;
mod recent;
pub(crate) mod shared;
pub(crate) mod step;
mod tickets;
