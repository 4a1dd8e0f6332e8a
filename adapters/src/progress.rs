//! A watcher that reports its progress while nothing matches.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::receives::ReceiveState;
use crate::thread_waker::{block_receiver, deadline_after};
use crate::{Bookmark, Event, Reached, RecvError, Revision, Watcher};

/// An item of a [`ProgressWatcher`].
///
/// ```
/// # use kvwatch::{Builder, Change, WatcherExt, progress::EventOrProgress};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("a")?.with_progress(1);
/// publisher.publish(Change::put("other", "1"))?;
/// publisher.publish(Change::put("a", "1"))?;
/// loop {
///     match watcher.recv()? {
///         EventOrProgress::Progress(bookmark) => println!("everything up to {bookmark} is done"),
///         EventOrProgress::Event(event) => break assert_eq!(event.revision(), 2),
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventOrProgress {
    /// A matching event.
    Event(Event),
    /// The watcher has delivered everything up to this position.
    Progress(Bookmark),
}

/// A watcher that also reports its progress while nothing matches. Returned by
/// [`WatcherExt::with_progress`](crate::WatcherExt::with_progress). A consumer of quiet keys can store
/// this [`Bookmark`] to keep its position within the history, or use it to tell readers how fresh their
/// data is.
///
/// Progress is reported after a number of revisions, or [after a time](Self::recv_or_progress).
///
/// Lagging, dropping and closing work as for [`Watcher`].
///
/// ```
/// use kvwatch::progress::EventOrProgress;
/// use kvwatch::{Builder, Change, WatcherExt};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("quiet")?.with_progress(10);
/// for _ in 0..25 {
///     publisher.publish(Change::put("busy", ""))?;
/// }
/// match watcher.recv()? {
///     EventOrProgress::Progress(bookmark) => assert!(bookmark.revision >= 10),
///     EventOrProgress::Event(event) => panic!("{event:?}"),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "a watcher that is dropped is unregistered"]
pub struct ProgressWatcher {
    watcher: Watcher,
    /// In revisions.
    interval: u64,
    /// The last revision that the consumer was told.
    told: Revision,
    /// The dispatch of a revision at which there may be progress to tell.
    waiting: Option<(Revision, Reached)>,
    receives: ReceiveState,
}

impl ProgressWatcher {
    pub(crate) fn new(watcher: Watcher, interval: u64) -> Self {
        Self {
            told: watcher.start_revision() - 1,
            watcher,
            interval: interval.max(1),
            waiting: None,
            receives: ReceiveState::default(),
        }
    }

    /// Blocks until the next item arrives. If none arrives within `quiet`, returns the current
    /// progress, even if it has not moved. In a loop, this acts as a heartbeat.
    ///
    /// For purely periodic progress, pass `u64::MAX` to
    /// [`with_progress`](crate::WatcherExt::with_progress). The newest commits to other keys may appear
    /// only in the next heartbeat.
    ///
    /// ```
    /// # use kvwatch::{Builder, WatcherExt, progress::EventOrProgress};
    /// # use std::time::Duration;
    /// # let (_publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("quiet")?.with_progress(u64::MAX);
    /// let heartbeat = watcher.recv_or_progress(Duration::from_millis(10))?;
    /// assert_eq!(heartbeat, EventOrProgress::Progress(hub.bookmark()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub fn recv_or_progress(&mut self, quiet: Duration) -> Result<EventOrProgress, RecvError> {
        let received = block_receiver(self, deadline_after(quiet), Self::watcher, Self::poll_recv);
        received.unwrap_or_else(|| Ok(self.tell(self.position())))
    }

    /// The async version of [`recv_or_progress`](Self::recv_or_progress), which returns the progress
    /// when `timer` completes. kvwatch has no timer, so pass a sleep or a tick from your runtime.
    ///
    /// Cancel safe: a dropped future has received nothing.
    ///
    /// ```
    /// # use kvwatch::{Builder, WatcherExt, progress::EventOrProgress};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("quiet")?.with_progress(u64::MAX);
    /// let mut interval = tokio::time::interval(Duration::from_secs(15));
    /// let heartbeat = watcher.recv_or_progress_async(interval.tick()).await?;
    /// assert_eq!(heartbeat, EventOrProgress::Progress(hub.bookmark()));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn recv_or_progress_async(
        &mut self,
        timer: impl IntoFuture,
    ) -> Result<EventOrProgress, RecvError> {
        let mut timer = pin!(timer.into_future());
        poll_fn(|cx| {
            ready!(self.receives.poll_turn(cx));
            if let Poll::Ready(received) = self.poll_recv(cx) {
                return Poll::Ready(received);
            }
            ready!(timer.as_mut().poll(cx));
            Poll::Ready(Ok(self.tell(self.position())))
        })
        .await
    }

    fn tell(&mut self, progress: Bookmark) -> EventOrProgress {
        self.told = progress.revision;
        EventOrProgress::Progress(progress)
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(&mut self.watcher)
    }

    fn position(&self) -> Bookmark {
        self.watcher.bookmark()
    }

    /// Polls for the next event, or for progress.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<EventOrProgress, RecvError>> {
        loop {
            if let Poll::Ready(received) = self.watcher.poll_recv(cx) {
                let event = received?;
                self.told = event.revision();
                return Poll::Ready(Ok(EventOrProgress::Event(event)));
            }
            let bookmark = self.watcher.bookmark();
            let next = self.told.saturating_add(self.interval);
            if bookmark.revision >= next {
                return Poll::Ready(Ok(self.tell(bookmark)));
            }
            if self.watcher.is_behind() {
                // The watcher wakes the task when it can continue to catch up.
                return Poll::Pending;
            }
            // Where a lag heals later, the watcher stands still while others go on.
            let wanted = next.max(self.watcher.progress() + 1);
            ready!(self.poll_dispatched(cx, wanted));
        }
    }

    fn poll_dispatched(&mut self, cx: &mut Context<'_>, wanted: Revision) -> Poll<()> {
        let (_, reached) = match self.waiting.take() {
            Some(waiting) if waiting.0 == wanted => self.waiting.insert(waiting),
            _ => self
                .waiting
                .insert((wanted, self.watcher.wait_for_async(wanted))),
        };
        match ready!(Pin::new(reached).poll(cx)) {
            Ok(()) => Poll::Ready(()),
            // The engine has ended. The watcher is woken to report that.
            Err(_) => Poll::Pending,
        }
    }

    /// Borrows the watcher, for example for its progress, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }
}

crate::impl_receives!(ProgressWatcher, EventOrProgress);
