//! [`WatcherExt`], and the stream of transactions. For a stream of events, use the [`Watcher`] itself.

use crate::decoded::DecodedWatcher;
use crate::progress::ProgressWatcher;
use crate::{Latest, Watcher};
pub use kvwatch_core::stream::BatchStream;

/// Adapters that change how a watcher delivers its events.
///
/// ```
/// # use kvwatch::{Builder, WatcherExt};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let newest_only = hub.watch("a")?.latest();
/// let with_progress = hub.watch("a")?.with_progress(100);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait WatcherExt {
    /// Turns this watcher into one that delivers only the newest event of each key, for consumers that
    /// cannot keep up. It works in both blocking and async code.
    ///
    /// ```
    /// use kvwatch::{Builder, Change, WatcherExt};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut latest = hub.watch("app/a")?.latest();
    /// publisher.publish(Change::put("app/a", "1"))?;
    /// assert_eq!(latest.recv()?.value().unwrap(), "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    fn latest(self) -> Latest;

    /// Passes each value through a function, to decode it or to filter keys by value. See
    /// [`DecodedWatcher`].
    ///
    /// ```
    /// use kvwatch::{Builder, Change, WatcherExt};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let on = |_: &[u8], value: &[u8]| (value == b"on").then_some(());
    /// let mut switched_on = hub.watch("light")?.decoded(on);
    /// publisher.publish(Change::put("light", "on"))?;
    /// assert!(switched_on.recv()?.value.is_some());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    fn decoded<T, F: FnMut(&[u8], &[u8]) -> Option<T>>(self, decode: F) -> DecodedWatcher<F>;

    /// Also delivers the watcher's progress, whenever it is this many revisions ahead of the last
    /// delivered item. With 1, the consumer learns of every commit that does not match. See
    /// [`ProgressWatcher`].
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, WatcherExt, progress::EventOrProgress};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?.with_progress(1);
    /// publisher.publish(Change::put("other", "1"))?;
    /// assert_eq!(watcher.recv()?, EventOrProgress::Progress(hub.bookmark()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    fn with_progress(self, revisions: u64) -> ProgressWatcher;
}

impl WatcherExt for Watcher {
    fn latest(self) -> Latest {
        Latest::new(self)
    }

    fn decoded<T, F: FnMut(&[u8], &[u8]) -> Option<T>>(self, decode: F) -> DecodedWatcher<F> {
        DecodedWatcher::new(self, decode)
    }

    fn with_progress(self, revisions: u64) -> ProgressWatcher {
        ProgressWatcher::new(self, revisions)
    }
}
