//! The workloads: the cases that are compared, the rows of the table, and the goals.

mod apply;
mod behind;
mod growth;
mod loaded;
mod long;
mod memory;
mod scale;
mod sharing;
mod sweep;
mod tasks;
mod w1;
mod w2;
mod w3;
mod w4;
mod w5;
mod w6;
mod w7;
mod w8;

use clap::ValueEnum;

use crate::group::Group;
pub(crate) use scale::Scale;

/// A workload, as the command line names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// A Raft node under load
    Loaded,
    /// The loaded node without watches
    Limit,
    /// The loaded node on async-std
    AsyncStd,
    /// The loaded node on plain threads
    Threads,
    /// One exact watcher
    W1,
    /// One key with 1000 watchers
    W2,
    /// One watcher per key
    W3,
    /// Long values
    Long,
    /// The publisher's cost of an event
    W4,
    /// Shared runtimes, shared events and borrowed keys
    Sharing,
    /// Latency, with one publish per millisecond
    W5,
    /// Prefixes
    W6,
    /// Watchers that are registered and dropped
    W7,
    /// Latency in a stream of events, at fixed rates
    W8,
    /// From task to task, on an idle and on a busy runtime
    Tasks,
    /// The apply loop of an idle Raft node
    Apply,
    /// From a quiet store to a saturated one
    Sweep,
    /// A watcher that catches up from the history
    Behind,
    /// Events beside watchers that do not match
    Growth,
    /// Resident bytes per watcher
    Memory,
}

impl Workload {
    pub(crate) fn groups(self, scale: Scale) -> Vec<Group> {
        match self {
            Self::Loaded => loaded::on_tokio(scale),
            Self::Limit => loaded::limit(scale),
            Self::AsyncStd => loaded::on_async_std(scale),
            Self::Threads => loaded::on_threads(scale),
            Self::W1 => w1::groups(scale),
            Self::W2 => w2::groups(scale),
            Self::W3 => w3::groups(scale),
            Self::Long => long::groups(scale),
            Self::W4 => w4::groups(scale),
            Self::Sharing => sharing::groups(scale),
            Self::W5 => w5::groups(scale),
            Self::W6 => w6::groups(scale),
            Self::W7 => w7::groups(scale),
            Self::W8 => w8::groups(scale),
            Self::Tasks => tasks::groups(scale),
            Self::Apply => apply::groups(scale),
            Self::Sweep => sweep::groups(scale),
            Self::Behind => behind::groups(scale),
            Self::Growth => growth::groups(scale),
            Self::Memory => memory::groups(scale),
        }
    }
}
