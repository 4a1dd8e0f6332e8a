//! Replay: reading older events from the store's own log.

use std::sync::atomic::Ordering::SeqCst;

use crate::change::{Change, Revision};
use crate::error::ReplayError;
use crate::log::history::STEP_BYTES;
use crate::log::segment::SEGMENT_EVENTS;
use crate::selector::Selector;
use crate::sync::AtomicUsize;

/// A store's own log, from which watchers read events that the history no longer holds.
///
/// Set it with [`Builder::replay`](crate::Builder::replay). Watches can then start further back, and slow watchers
/// miss nothing. These docs call an implementation of this trait the *replay source*.
///
/// The source must return what was published: the same changes, in the same order, under the same revisions.
/// Write a transaction to the log before you publish it.
///
/// A watcher reads the log in *steps*: each step is one call of [`read`](Self::read), with limits on its size. The
/// receiving thread or task makes the call without holding a lock, so a slow source delays no watcher that has caught
/// up. Watchers that replay at the same time share their reads.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, Replay, ReplayError, ReplayRequest, Replayed, Revision};
/// use kvwatch::WatchOptions;
///
/// /// A store that keeps every transaction, from revision 1 on.
/// struct Log(Vec<Change>);
///
/// impl Replay for Log {
///     fn oldest(&self) -> Revision {
///         1
///     }
///
///     fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
///         let (mut read, mut bytes) = (Replayed::default(), 0);
///         for revision in request.from..=request.to {
///             read.upto = revision;
///             let change = &self.0[revision as usize - 1];
///             if request.selector.matches(change.key()) {
///                 bytes += change.key().len() + change.value().map_or(0, |value| value.len());
///                 read.transactions.push((revision, vec![change.clone()]));
///             }
///             if read.transactions.len() >= request.max_events || bytes >= request.max_bytes {
///                 break;
///             }
///         }
///         Ok(read)
///     }
/// }
///
/// let log = Log(vec![Change::put("a", "1"), Change::put("a", "2")]);
/// let (_publisher, hub) = Builder::new().last_commit(2).replay(log).spawn()?;
/// let mut watcher = hub.watch_with("a", WatchOptions::new().start_revision(1))?;
/// assert_eq!(watcher.recv()?.value().unwrap(), "1");
/// assert_eq!(watcher.recv()?.value().unwrap(), "2");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Replay: Send + Sync {
    /// Returns the oldest revision from which a [`read`](Self::read) succeeds. For an empty log, that is the revision
    /// of the next commit.
    ///
    /// If the log cannot be read right now, return 1. The engine then accepts the watch, and `read` can report the
    /// error.
    fn oldest(&self) -> Revision;

    /// Reads the transactions of `request.from..=request.to`, in ascending order. A step may end early,
    /// at the limits in [`ReplayRequest`].
    ///
    /// # Errors
    /// - [`ReplayError::Compacted`] if `request.from` was removed. The watcher reports a [`Lagged`](crate::Lagged).
    /// - [`ReplayError::Failed`] if the source cannot be read. The watcher retries the read, and reports a lag if the
    ///   retries fail too.
    /// - [`ReplayError::Unavailable`] for a temporary error. The watcher waits, and keeps its position.
    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError>;

    /// Returns whether the source keeps both changes if a transaction changes a key twice. Default:
    /// `true`.
    ///
    /// A store that keeps one version per key and revision must return `false`. The publisher then
    /// refuses such transactions with [`DuplicateKey`](crate::PublishErrorKind::DuplicateKey), because
    /// a replay would differ from the live events.
    fn keeps_every_change(&self) -> bool {
        true
    }
}

/// The request for one step of a [`Replay`].
///
/// ```
/// # use kvwatch_core::{ReplayRequest, Selector};
/// // For the test of a source:
/// let selector = Selector::prefix("app/");
/// let request = ReplayRequest::new(&selector, 5, 9);
/// assert_eq!((request.from, request.to, request.prev_values), (5, 9, true));
/// ```
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ReplayRequest<'a> {
    /// The first revision to read.
    pub from: Revision,
    /// The last revision to read.
    pub to: Revision,
    /// The step should end at the first transaction boundary after this many events.
    pub max_events: usize,
    /// The step must end at the first transaction boundary after this many bytes of keys, values and
    /// previous values. The watcher holds all returned bytes in memory, whether they match or not.
    pub max_bytes: usize,
    /// Whether the watcher wants previous values. Otherwise you may return
    /// [`PrevValue::Unavailable`](crate::PrevValue::Unavailable).
    pub prev_values: bool,
    /// The keys to read: those of one watcher, or all keys if many watchers replay. You may omit changes to
    /// other keys.
    pub selector: &'a Selector,
}

impl<'a> ReplayRequest<'a> {
    /// Creates a request like that of a single watcher, for testing a source. It asks for previous values,
    /// and for steps of 256 events or 256 KiB.
    #[must_use]
    pub fn new(selector: &'a Selector, from: Revision, to: Revision) -> Self {
        Self {
            from,
            to,
            max_events: SEGMENT_EVENTS,
            max_bytes: STEP_BYTES,
            prev_values: true,
            selector,
        }
    }
}

/// The result of one step of a [`Replay`].
#[derive(Clone, Debug, Default)]
pub struct Replayed {
    /// Transactions in ascending order, with all of their matching changes.
    pub transactions: Vec<(Revision, Vec<Change>)>,
    /// The last revision that the step covered. The next step starts after it.
    ///
    /// It must be in `request.from..=request.to`, even if nothing matched, and not below the last
    /// transaction.
    pub upto: Revision,
}

/// The source that [`Builder::replay`](crate::Builder::replay) has set, if any. It is not read any more once the store is
/// restored or replaced.
pub(crate) struct ReplaySource {
    source: Option<Box<dyn Replay>>,
    /// [`CALL`] for each call under way, and [`CLOSED`] once no more may begin.
    calls: AtomicUsize,
}

const CLOSED: usize = 1;
const CALL: usize = 2;

impl ReplaySource {
    pub(crate) fn new(source: Option<Box<dyn Replay>>) -> Self {
        Self {
            source,
            calls: AtomicUsize::new(0),
        }
    }

    /// Begins a call, and returns the source, unless it is closed. [`end_call`](Self::end_call) must
    /// follow in both cases.
    pub(crate) fn begin_call(&self) -> Option<&(dyn Replay + 'static)> {
        let before = self.calls.fetch_add(CALL, SeqCst);
        self.source.as_deref().filter(|_| before & CLOSED == 0)
    }

    /// Ends a call. Returns whether the source is closed and this was the last call under way.
    pub(crate) fn end_call(&self) -> bool {
        self.calls.fetch_sub(CALL, SeqCst) == CLOSED + CALL
    }

    /// Whether there is a source that can be called.
    pub(crate) fn is_open(&self) -> bool {
        self.source.is_some() && self.calls.load(SeqCst) & CLOSED == 0
    }

    /// Lets no further call begin. Called once at most: it ends the publisher.
    pub(crate) fn close(&self) {
        self.calls.fetch_add(CLOSED, SeqCst);
    }

    /// Whether no call is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.calls.load(SeqCst) < CALL
    }
}
