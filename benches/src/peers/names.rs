//! The names of the peers in the table.

/// kvwatch in its default configuration.
pub const OURS: &str = "kvwatch";
/// kvwatch without a history.
pub const OURS_NO_HISTORY: &str = "kvwatch, history(0)";
/// kvwatch with a history of 4 million events.
pub const OURS_LONG_HISTORY: &str = "kvwatch, history(4M)";
/// kvwatch whose publisher never dispatches.
pub const OURS_NOT_INLINE: &str = "kvwatch, inline(false)";
/// kvwatch whose publisher leaves every event to the dispatcher as a task.
pub const OURS_AS_TASK: &str = "kvwatch, task";
/// The configurations of kvwatch that only `--options` shows.
pub(crate) const OURS_WITH_OPTIONS: [&str; 3] =
    [OURS_NO_HISTORY, OURS_LONG_HISTORY, OURS_NOT_INLINE];
/// The watch engine of d-engine-core, in a package of its own.
pub const D_ENGINE: &str = "d-engine";
/// tokio's broadcast channel, with events by value.
pub const BROADCAST: &str = "broadcast";
/// tokio's broadcast channel, with events behind an `Arc`.
pub const BROADCAST_ARC: &str = "broadcast Arc";
/// tokio's broadcast channel to one task, which forwards to a channel per watcher.
pub const ROUTER: &str = "router";
/// A map of tokio channels, to which the writer sends by itself.
pub const DIRECT: &str = "direct";
/// That map with the channels of async-channel.
pub const DIRECT_ASYNC_CHANNEL: &str = "direct async-channel";
/// That map with crossbeam's channels.
pub const DIRECT_CROSSBEAM: &str = "direct crossbeam";
/// A store that nobody watches.
pub const NO_WATCHES: &str = "no watches";
/// The async-broadcast channel, with events by value.
pub const ASYNC_BROADCAST: &str = "async-broadcast";
/// sled's `watch_prefix`.
pub const SLED: &str = "sled";
/// The ring buffer of the bus crate.
pub const BUS: &str = "bus";
/// The broadcast queue of the multiqueue2 crate.
pub const MULTIQUEUE: &str = "multiqueue2";
/// The disruptor crate, whose reader never sleeps, and takes no event out of the ring.
pub const DISRUPTOR: &str = "disruptor";
/// The rtrb ring buffer, which never blocks.
pub const RTRB: &str = "rtrb";
/// A crossbeam channel.
pub const CROSSBEAM: &str = "crossbeam";
/// A flume channel.
pub const FLUME: &str = "flume";
/// A tokio mpsc channel.
pub const TOKIO_MPSC: &str = "tokio mpsc";
/// A crossbeam channel of events, a thread that collects them into segments, and a flume channel.
pub const PIPE: &str = "pipe";
/// Tasks that are woken, and get no event.
pub const WAKES: &str = "only wakes";
