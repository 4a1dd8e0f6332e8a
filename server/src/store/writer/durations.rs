//! How long something takes, as Prometheus counts it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The buckets of etcd's histograms: each has twice the time of the one before.
const BUCKETS: usize = 14;
const FIRST: Duration = Duration::from_millis(1);

/// A histogram.
#[derive(Debug, Default)]
pub(crate) struct Durations {
    /// The last one has what is longer than every bucket.
    counts: [AtomicU64; BUCKETS + 1],
    nanoseconds: AtomicU64,
}

/// What a histogram has counted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Counted {
    /// The seconds of each bucket, and how many took no longer.
    pub(crate) buckets: Vec<(f64, u64)>,
    pub(crate) count: u64,
    /// In seconds.
    pub(crate) sum: f64,
}

impl Durations {
    pub(crate) fn record(&self, time: Duration) {
        let bucket = (0..BUCKETS).find(|nth| time <= FIRST * (1 << nth));
        self.counts[bucket.unwrap_or(BUCKETS)].fetch_add(1, Relaxed);
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(nanoseconds, Relaxed);
    }

    pub(crate) fn counted(&self) -> Counted {
        let mut count = 0;
        let mut buckets = Vec::with_capacity(BUCKETS);
        for (nth, counted) in self.counts.iter().enumerate() {
            count += counted.load(Relaxed);
            if nth < BUCKETS {
                buckets.push(((FIRST * (1 << nth)).as_secs_f64(), count));
            }
        }
        let sum = Duration::from_nanos(self.nanoseconds.load(Relaxed)).as_secs_f64();
        Counted {
            buckets,
            count,
            sum,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_has_those_before_it() {
        let durations = Durations::default();
        for milliseconds in [0, 1, 2, 3, 9000] {
            durations.record(Duration::from_millis(milliseconds));
        }
        let counted = durations.counted();
        assert_eq!(counted.buckets[..3], [(0.001, 2), (0.002, 3), (0.004, 4)]);
        assert_eq!(counted.buckets[13], (8.192, 4));
        assert_eq!((counted.count, counted.sum), (5, 9.006));
    }
}
