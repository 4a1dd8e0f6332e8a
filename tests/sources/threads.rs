//! The threads of a history, and the check that they come to rest.
//!
//! Only CPU time fails the check, so a busy machine cannot. Without Linux's `/proc`, it sees no threads.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

/// Threads are at rest once none is runnable, and together they use less than a fifth of this time.
const WINDOW: Duration = Duration::from_millis(4);
/// The CPU time that threads may use on their way to rest.
const LIMIT: Duration = Duration::from_secs(1);

/// The threads that were started after this value was created.
pub(crate) struct Threads {
    earlier: BTreeSet<OsString>,
}

struct Sample {
    name: String,
    is_runnable: bool,
    cpu_time: Duration,
}

impl Threads {
    pub(crate) fn from_now() -> Self {
        // A listing may miss threads while others exit, and this one is always runnable.
        let own = fs::read_link("/proc/thread-self").unwrap_or_default();
        let earlier = ids().chain(own.file_name().map(OsString::from)).collect();
        Self { earlier }
    }

    /// Waits until the threads are at rest, and panics if they keep using CPU time.
    pub(crate) fn assert_idle(&self) {
        let mut used = BTreeMap::<String, Duration>::new();
        let mut before = self.sample();
        loop {
            thread::sleep(WINDOW);
            let after = self.sample();
            let mut in_window = Duration::ZERO;
            for (id, now) in &after {
                let earlier = before.get(id).map(|earlier| earlier.cpu_time);
                let time = now.cpu_time.saturating_sub(earlier.unwrap_or_default());
                *used.entry(now.name.clone()).or_default() += time;
                in_window += time;
            }
            let mut samples = before.values().chain(after.values());
            if in_window < WINDOW / 5 && !samples.any(|sample| sample.is_runnable) {
                return;
            }
            let total: Duration = used.values().sum();
            assert!(total < LIMIT, "a thread is busy at rest: {used:?}");
            before = after;
        }
    }

    fn sample(&self) -> BTreeMap<OsString, Sample> {
        let own = ids().filter(|id| !self.earlier.contains(id));
        let sample = |id| Some((sample(&Path::new("/proc/self/task").join(&id))?, id));
        let samples = own.filter_map(sample);
        samples.map(|(sample, id)| (id, sample)).collect()
    }
}

fn ids() -> impl Iterator<Item = OsString> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten();
    tasks.flatten().map(|task| task.file_name())
}

/// `None` if the thread has ended.
fn sample(task: &Path) -> Option<Sample> {
    let stat = fs::read_to_string(task.join("stat")).ok()?;
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
    Some(Sample {
        name: name.to_owned(),
        is_runnable: fields.starts_with('R'),
        cpu_time: exact_time(task).or_else(|| ticks(fields, 11))?,
    })
}

/// The CPU time of a thread, unless the kernel is built without scheduler statistics.
fn exact_time(task: &Path) -> Option<Duration> {
    let stat = fs::read_to_string(task.join("schedstat")).ok()?;
    let nanoseconds = stat.split(' ').next()?.parse().ok()?;
    (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds))
}

/// The user time and the system time at this place among the fields after the name in a `stat` file.
fn ticks(fields: &str, place: usize) -> Option<Duration> {
    let times = fields.split(' ').skip(place).take(2);
    let ticks: Option<u64> = times.map(|time| time.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(10 * ticks?))
}

/// The CPU time of this process and of its children that have ended.
pub(crate) fn process_time() -> Duration {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit_once(") ").unwrap_or_default().1;
    [11, 13]
        .into_iter()
        .filter_map(|at| ticks(fields, at))
        .sum()
}
