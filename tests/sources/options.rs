//! The random options of one run of a process.

use std::time::Duration;

use fastrand::Rng;
use kvwatch::Builder;
use kvwatch_log::Retention;

/// A source ignores the options that it does not have. `None` stands for the default.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) retention: Retention,
    pub(crate) values: bool,
    pub(crate) prev_values: bool,
    history: Option<usize>,
    queue: Option<usize>,
    ingress: Option<usize>,
    inline_dispatch: bool,
}

impl Options {
    /// Options with which a log keeps every event whole.
    pub(crate) fn lossless(rng: &mut Rng) -> Self {
        let retentions = [
            Retention::new(),
            Retention::unlimited(),
            Retention::new().age(Duration::from_secs(86_400)),
            Retention::new().age(Duration::MAX),
            Retention::new().events(u64::MAX).bytes(u64::MAX),
        ];
        Self {
            retention: pick(rng, retentions),
            values: true,
            prev_values: rng.bool(),
            history: pick(rng, [Some(0), Some(1), Some(8), Some(100), None]),
            queue: pick(rng, [Some(1), Some(4), None]),
            ingress: pick(rng, [Some(1), Some(2), None]),
            inline_dispatch: rng.bool(),
        }
    }

    /// Any options. Values are left out only if `may_omit_values`.
    pub(crate) fn any(rng: &mut Rng, may_omit_values: bool) -> Self {
        let lossless = Self::lossless(rng);
        let retentions = [
            lossless.retention,
            lossless.retention,
            Retention::new().events(pick(rng, [0, 1, 10])),
            Retention::new().events(100),
            Retention::new().bytes(200),
            Retention::new().age(Duration::from_millis(rng.u64(..3))),
        ];
        Self {
            retention: pick(rng, retentions),
            values: !may_omit_values || rng.u8(..4) > 0,
            ..lossless
        }
    }

    pub(crate) fn engine(&self) -> Builder {
        let mut engine = Builder::new().inline_dispatch(self.inline_dispatch);
        if let Some(events) = self.history {
            engine = engine.history_events(events);
        }
        if let Some(events) = self.queue {
            engine = engine.queue_capacity(events);
        }
        if let Some(messages) = self.ingress {
            engine = engine.ingress_capacity(messages);
        }
        engine
    }

    /// The options of a database that is built on `kvwatch-log`.
    pub(crate) fn log(&self) -> kvwatch_log::Options {
        let options = kvwatch_log::Options::new().engine(self.engine().sparse_revisions(true));
        let options = options.retention(self.retention).values(self.values);
        options.prev_values(self.prev_values)
    }
}

pub(crate) fn pick<T, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    rng.choice(choices).expect("there is a choice")
}
