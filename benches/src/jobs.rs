//! The ways to drive a peer. Each job starts a fresh instance, measures once, and returns its
//! readings in the order that its documentation states.

mod apply;
mod behind;
mod blocking_handler;
mod borrowed;
mod busy_runtime;
mod churn;
mod fan_out;
mod in_step;
mod latency;
mod loaded;
mod long_values;
mod many_keys;
mod memory;
mod publish;
mod quiet_key;
mod receivers;
mod resume;
mod same_events;
mod sweep;
mod tasks;
mod throughput;
mod turns;
mod waiting_tasks;
mod wake_all;

use bytes::Bytes;

pub(crate) use apply::{Apply, Shape};
pub(crate) use behind::Behind;
pub(crate) use blocking_handler::BlockingHandler;
pub(crate) use borrowed::{Borrowed, Passing};
pub(crate) use busy_runtime::BusyRuntime;
pub(crate) use churn::Churn;
pub(crate) use fan_out::{FanOut, Receiving};
pub(crate) use in_step::InStep;
pub(crate) use latency::{Latency, Pace};
pub(crate) use loaded::{Executor, Host, Loaded, Node};
pub(crate) use long_values::LongValues;
pub(crate) use many_keys::ManyKeys;
pub(crate) use memory::Memory;
pub(crate) use publish::{Load, Publish, TimedUntil};
pub(crate) use quiet_key::QuietKey;
pub(crate) use receivers::{ReceiverKind, WatchKind};
pub(crate) use resume::Resume;
pub(crate) use same_events::SameEvents;
pub(crate) use sweep::Sweep;
pub(crate) use tasks::Tasks;
pub(crate) use throughput::{Allocation, Throughput};
pub(crate) use turns::Turns;
pub(crate) use waiting_tasks::WaitingTasks;
pub(crate) use wake_all::WakeAll;

use crate::events;
use crate::peer::{Peer, Setup};

/// A job with its parameters.
#[derive(Clone, Debug)]
pub(crate) enum Job {
    Throughput(Throughput),
    Turns(Turns),
    FanOut(FanOut),
    ManyKeys(ManyKeys),
    WaitingTasks(WaitingTasks),
    LongValues(LongValues),
    InStep(InStep),
    Publish(Publish),
    Latency(Latency),
    Tasks(Tasks),
    Loaded(Loaded),
    Apply(Apply),
    Sweep(Sweep),
    Churn(Churn),
    Behind(Behind),
    Resume(Resume),
    BlockingHandler(BlockingHandler),
    Borrowed(Borrowed),
    BusyRuntime(BusyRuntime),
    QuietKey(QuietKey),
    SameEvents(SameEvents),
    WakeAll(WakeAll),
    Memory(Memory),
    /// Readings: ns per look-up among this many prefixes; none from peers without an index.
    Lookup {
        prefixes: usize,
        lookups: usize,
    },
}

impl Job {
    pub(crate) fn run<P: Peer>(&self, peer: &P, setup: &Setup) -> Vec<f64> {
        match self {
            Self::Throughput(job) => job.run(peer, setup),
            Self::Turns(job) => job.run(peer, setup),
            Self::FanOut(job) => job.run(peer, setup),
            Self::ManyKeys(job) => job.run(peer, setup),
            Self::WaitingTasks(job) => job.run(peer, setup),
            Self::LongValues(job) => job.run(peer, setup),
            Self::InStep(job) => job.run(peer, setup),
            Self::Publish(job) => job.run(peer, setup),
            Self::Latency(job) => job.run(peer, setup),
            Self::Tasks(job) => job.run(peer, setup),
            Self::Loaded(job) => job.run(peer),
            Self::Apply(job) => job.run(peer, setup),
            Self::Sweep(job) => job.run(peer),
            Self::Churn(job) => job.run(peer, setup),
            Self::Behind(job) => job.run(peer, setup),
            Self::Resume(job) => job.run(),
            Self::BlockingHandler(job) => job.run(peer, setup),
            Self::Borrowed(job) => job.run(peer, setup),
            Self::BusyRuntime(job) => job.run(peer, setup),
            Self::QuietKey(job) => job.run(peer, setup),
            Self::SameEvents(job) => job.run(peer, setup),
            Self::WakeAll(job) => job.run(peer, setup),
            Self::Memory(job) => job.run(peer),
            Self::Lookup { prefixes, lookups } => {
                let keys = events::random(*prefixes).map(events::key_below);
                let keys: Vec<Bytes> = keys.take(*lookups).collect();
                let prefixes: Vec<Bytes> = (0..*prefixes).map(events::prefix).collect();
                Vec::from_iter(peer.prefix_lookup(setup, &prefixes, &keys))
            }
        }
    }
}
