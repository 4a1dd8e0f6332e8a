//! The cells of the sweep: who publishes, who watches, and under which load.

use std::fmt;

/// One combination of publisher, watchers and load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) publisher: Publisher,
    pub(crate) watchers: Watchers,
    pub(crate) load: Load,
}

/// Where the store runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Publisher {
    /// On a thread, beside a runtime with one worker.
    Thread,
    /// In a task, on a runtime with two workers.
    Task,
}

/// The watchers that receive events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watchers {
    /// One thread that blocks.
    Thread,
    /// This many tasks on one key.
    Tasks(usize),
    /// This many keys, each with one task.
    Keys(usize),
}

impl Watchers {
    pub(crate) fn keys(self) -> usize {
        match self {
            Self::Keys(keys) => keys,
            Self::Thread | Self::Tasks(_) => 1,
        }
    }

    pub(crate) fn per_key(self) -> usize {
        match self {
            Self::Tasks(tasks) => tasks,
            Self::Thread | Self::Keys(_) => 1,
        }
    }
}

/// When the store publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// As fast as it can, with this many ns of its own work per write.
    Work(u64),
    /// This many times per second.
    Rate(u64),
    /// This many times in a row, after each pause.
    Burst(u64),
}

/// The cells whose ratios form one geometric mean, given the same publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    Saturated,
    FixedRate,
    Bursts,
}

impl Load {
    pub(crate) fn family(self) -> Family {
        match self {
            Self::Work(_) => Family::Saturated,
            Self::Rate(_) => Family::FixedRate,
            Self::Burst(_) => Family::Bursts,
        }
    }
}

impl Family {
    pub(crate) const ALL: [Self; 3] = [Self::Saturated, Self::FixedRate, Self::Bursts];

    /// The highest ratio to the better peer's time that a cell may have.
    pub(crate) fn cell_goal(self) -> f64 {
        match self {
            Self::Saturated => 1.25,
            Self::FixedRate | Self::Bursts => 2.0,
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Saturated => "time per write of a saturated store",
            Self::FixedRate => "p50 at a fixed rate",
            Self::Bursts => "p50 of a burst's last event",
        }
    }
}

impl fmt::Display for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Thread => "thread",
            Self::Task => "task",
        })
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to ", self.publisher)?;
        match self.watchers {
            Watchers::Thread => write!(f, "1 thread")?,
            Watchers::Tasks(1) => write!(f, "1 task")?,
            Watchers::Tasks(tasks) => write!(f, "{tasks} tasks")?,
            Watchers::Keys(keys) => write!(f, "{keys} keys")?,
        }
        match self.load {
            Load::Work(nanos) => write!(f, ", work {} µs", nanos as f64 / 1e3),
            Load::Rate(rate @ 1_000_000..) => write!(f, ", rate {}M/s", rate as f64 / 1e6),
            Load::Rate(rate) => write!(f, ", rate {}k/s", rate as f64 / 1e3),
            Load::Burst(size) => write!(f, ", burst {size}"),
        }
    }
}
