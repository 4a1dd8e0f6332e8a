//! A queue of keys for controllers.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::time::{Duration, Instant};

use crate::Backoff;

/// A queue of keys that a controller has to process, each with a due time.
///
/// A controller reconciles the world with the store, one key at a time. It adds each key that changes,
/// and processes the keys that are due. A key that changes several times is processed once, and a key
/// that fails is retried with backoff. See the `controller` example for a complete program.
///
/// The queue is plain data, without threads or timers. Wait for the next event until
/// [`next_due`](Self::next_due), then [`pop`](Self::pop) the due keys. Call [`done`](Self::done) or
/// [`retry`](Self::retry) for every popped key. Until then it is not popped again, so two workers never
/// process the same key.
///
/// ```
/// use kvwatch::WorkQueue;
///
/// let mut queue = WorkQueue::new();
/// for key in ["a", "b", "a"] {
///     queue.add(key);
/// }
/// assert_eq!((queue.pop(), queue.pop(), queue.pop()), (Some("a"), Some("b"), None));
/// queue.add("a"); // It changes while it is looked at.
/// queue.done(&"a");
/// assert_eq!(queue.pop(), Some("a"));
/// queue.retry(&"b");
/// assert!(queue.next_due().is_some());
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct WorkQueue<K> {
    delay: Duration,
    backoff: Backoff,
    schedules: HashMap<K, Schedule>,
    /// The keys that wait, by the time at which they are due and in the order in which they were
    /// added.
    waiting: BTreeMap<Due, K>,
    last_number: u64,
}

type Due = (Instant, u64);

#[derive(Clone, Copy, Debug, Default)]
struct Schedule {
    /// Its place in `waiting`.
    due: Option<Due>,
    /// Popped, and neither done nor failed. If it is added meanwhile, it waits from then on.
    is_running: bool,
    /// When it is due after it has run, if it was added meanwhile.
    next: Option<Instant>,
    failures: u32,
}

impl<K: Clone + Eq + Hash> Default for WorkQueue<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Clone + Eq + Hash> WorkQueue<K> {
    /// Creates an empty queue with no delay and the default [`Backoff`].
    pub fn new() -> Self {
        Self {
            delay: Duration::ZERO,
            backoff: Backoff::default(),
            schedules: HashMap::new(),
            waiting: BTreeMap::new(),
            last_number: 0,
        }
    }

    /// Delays each key after its first change, so that later changes are processed together with it.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// # use std::time::Duration;
    /// let mut queue = WorkQueue::new().delay(Duration::from_secs(60));
    /// queue.add("a");
    /// assert_eq!((queue.pop(), queue.len()), (None, 1));
    /// ```
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Sets how long a key waits after a failure.
    ///
    /// ```
    /// # use kvwatch::{Backoff, WorkQueue};
    /// # use std::time::Duration;
    /// let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    /// let queue: WorkQueue<String> = WorkQueue::new().backoff(backoff);
    /// # assert!(queue.is_empty());
    /// ```
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// Adds a changed key. If it is already queued, it keeps the earlier due time.
    pub fn add(&mut self, key: K) {
        self.add_at(key, Instant::now());
    }

    /// Like [`add`](Self::add), with an explicit current time.
    ///
    /// The methods that take the time are meant for tests and paused clocks. Use the same clock for all
    /// of them, such as `tokio::time::Instant::now().into_std()`.
    ///
    /// ```
    /// # use kvwatch::{Backoff, WorkQueue};
    /// # use std::time::{Duration, Instant};
    /// let minute = Duration::from_secs(60);
    /// let mut queue = WorkQueue::new().backoff(Backoff::new(minute, minute));
    /// let start = Instant::now();
    /// queue.add_at("a", start);
    /// assert_eq!(queue.pop_at(start), Some("a"));
    /// queue.retry_at(&"a", start);
    /// assert_eq!(queue.pop_at(start), None);
    /// assert_eq!(queue.pop_at(start + minute), Some("a")); // Without a wait.
    /// ```
    pub fn add_at(&mut self, key: K, now: Instant) {
        self.add_after_at(key, self.delay, now);
    }

    /// Adds a key to be processed after a delay, even if it does not change.
    ///
    /// A key has one due time, and the earlier one wins. If [`add`](Self::add) makes the key due sooner, it is
    /// processed then, and not again after this delay. To keep a periodic check, call this method each time you process
    /// the key.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// # use std::time::Duration;
    /// let mut queue = WorkQueue::new();
    /// queue.add_after("a", Duration::from_secs(60));
    /// assert_eq!(queue.pop(), None);
    /// ```
    pub fn add_after(&mut self, key: K, delay: Duration) {
        self.add_after_at(key, delay, Instant::now());
    }

    /// Like [`add_after`](Self::add_after), with an explicit current time.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// # use std::time::{Duration, Instant};
    /// let (mut queue, start) = (WorkQueue::new(), Instant::now());
    /// queue.add_after_at("a", Duration::from_secs(60), start);
    /// assert_eq!(queue.next_due(), Some(start + Duration::from_secs(60)));
    /// ```
    pub fn add_after_at(&mut self, key: K, delay: Duration, now: Instant) {
        // A time that the clock cannot represent is replaced by a hundred years.
        let forever = Duration::from_secs(60 * 60 * 24 * 365 * 100);
        self.schedule(key, now.checked_add(delay).unwrap_or(now + forever));
    }

    /// Takes the next due key.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// let mut queue = WorkQueue::new();
    /// assert_eq!(queue.pop(), None);
    /// queue.add("a");
    /// assert_eq!(queue.pop(), Some("a"));
    /// ```
    pub fn pop(&mut self) -> Option<K> {
        self.pop_at(Instant::now())
    }

    /// Like [`pop`](Self::pop), with an explicit current time. See [`add_at`](Self::add_at).
    pub fn pop_at(&mut self, now: Instant) -> Option<K> {
        let first = self.waiting.first_entry()?;
        if first.key().0 > now {
            return None;
        }
        let key = first.remove();
        let schedule = self
            .schedules
            .get_mut(&key)
            .expect("every key that waits has a schedule");
        schedule.due = None;
        schedule.is_running = true;
        Some(key)
    }

    /// The due time of the next key, or `None` if the queue is empty.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// # use std::time::{Duration, Instant};
    /// let mut queue = WorkQueue::new();
    /// assert_eq!(queue.next_due(), None);
    /// queue.add_after("a", Duration::from_secs(60));
    /// assert!(queue.next_due().unwrap() > Instant::now());
    /// ```
    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        let (due, _) = self.waiting.first_key_value()?;
        Some(due.0)
    }

    /// Marks a popped key as processed, and forgets its failures.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// let mut queue = WorkQueue::new();
    /// queue.add("a");
    /// let key = queue.pop().unwrap();
    /// queue.done(&key);
    /// assert!(queue.is_empty());
    /// ```
    pub fn done(&mut self, key: &K) {
        if let Some(schedule) = self.finish(key) {
            schedule.failures = 0;
            if schedule.due.is_none() {
                self.schedules.remove(key);
            }
        }
    }

    /// Marks a popped key as failed. It is due again after the backoff, or earlier if it changes.
    ///
    /// ```
    /// # use kvwatch::WorkQueue;
    /// let mut queue = WorkQueue::new();
    /// queue.add("a");
    /// let key = queue.pop().unwrap();
    /// queue.retry(&key); // The world could not be changed. Later again.
    /// assert_eq!((queue.pop(), queue.len()), (None, 1));
    /// ```
    pub fn retry(&mut self, key: &K) {
        self.retry_at(key, Instant::now());
    }

    /// Like [`retry`](Self::retry), with an explicit current time. See [`add_at`](Self::add_at).
    pub fn retry_at(&mut self, key: &K, now: Instant) {
        let backoff = self.backoff;
        if let Some(schedule) = self.finish(key) {
            schedule.failures = schedule.failures.saturating_add(1);
            let delay = backoff.delay(schedule.failures);
            self.add_after_at(key.clone(), delay, now);
        }
    }

    /// The number of queued keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether no key is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn schedule(&mut self, key: K, due: Instant) {
        let schedule = self.schedules.entry(key.clone()).or_default();
        if schedule.is_running {
            schedule.next = Some(schedule.next.map_or(due, |next| next.min(due)));
            return;
        }
        if let Some(earlier) = schedule.due {
            if earlier.0 <= due {
                return;
            }
            self.waiting.remove(&earlier);
        }
        self.last_number += 1;
        let due = (due, self.last_number);
        schedule.due = Some(due);
        self.waiting.insert(due, key);
    }

    /// Ends the run of a key. If it was added meanwhile, it waits from now on. `None` if it does
    /// not run.
    fn finish(&mut self, key: &K) -> Option<&mut Schedule> {
        let schedule = self
            .schedules
            .get_mut(key)
            .filter(|schedule| schedule.is_running)?;
        schedule.is_running = false;
        if let Some(next) = schedule.next.take() {
            self.schedule(key.clone(), next);
        }
        self.schedules.get_mut(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn key_waits_once_and_the_earlier_time_counts() {
        let now = Instant::now();
        let mut queue = WorkQueue::new();
        queue.schedule("a", now + 3 * SECOND);
        queue.schedule("b", now + 2 * SECOND);
        queue.schedule("a", now + SECOND);
        queue.schedule("a", now + 2 * SECOND);
        assert_eq!((queue.len(), queue.next_due()), (2, Some(now + SECOND)));
        assert_eq!(queue.pop_at(now), None);
        assert_eq!(queue.pop_at(now + 2 * SECOND), Some("a"));
        assert_eq!(queue.pop_at(now + 2 * SECOND), Some("b"));
        assert!(queue.is_empty());
    }

    #[test]
    fn key_that_runs_is_not_popped_and_a_change_meanwhile_is_not_lost() {
        let now = Instant::now();
        let mut queue = WorkQueue::new();
        for _ in 0..3 {
            queue.schedule("a", now);
            assert_eq!(queue.pop_at(now), Some("a"));
            queue.schedule("a", now);
            assert_eq!(queue.pop_at(now), None);
            queue.done(&"a");
            assert_eq!(queue.pop_at(now), Some("a"));
            queue.done(&"a");
            queue.done(&"a");
            assert!(
                queue.schedules.is_empty() && queue.is_empty(),
                "nothing is left of it"
            );
        }
    }

    #[test]
    fn key_with_the_longest_delay_waits() {
        let mut queue = WorkQueue::new().delay(Duration::MAX);
        queue.add("a");
        assert_eq!((queue.pop(), queue.len()), (None, 1));
        queue.add_after("a", Duration::ZERO);
        assert_eq!(queue.pop(), Some("a"));
    }

    #[test]
    fn failures_double_the_wait_until_the_key_is_done_and_a_change_ends_it() {
        let mut queue = WorkQueue::new().backoff(Backoff::new(SECOND, 10 * SECOND));
        let mut now = Instant::now();
        queue.add_at("a", now);
        for wait in [1, 2, 4, 8, 10, 10] {
            assert_eq!(queue.pop_at(now), Some("a"));
            queue.retry_at(&"a", now);
            now += wait * SECOND;
            assert_eq!(queue.next_due(), Some(now));
        }
        queue.add_at("a", now - SECOND);
        assert_eq!(queue.pop_at(now - SECOND), Some("a"), "it has changed");
        queue.done(&"a");
        queue.retry_at(&"a", now);
        assert!(queue.is_empty(), "it did not run");
    }
}
