//! The wait behind long polls, locks and elections: have these keys changed after a bookmark?

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};
use std::time::Duration;

use super::Hub;
use crate::bookmark::Bookmark;
use crate::error::{RecvError, RecvTimeoutError, TryRecvError, WatchError};
use crate::options::WatchOptions;
use crate::selector::Selector;
use crate::watcher::Watcher;

/// The result of [`Hub::wait_for_change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the next wait needs this bookmark"]
pub struct Waited {
    /// `true` if a matching key has changed, or the engine cannot rule that out. `false` if the time is up, and no
    /// matching key has changed up to [`bookmark`](Self::bookmark).
    pub changed: bool,
    /// The bookmark for the next wait. Keep it after a timeout too, because the old bookmark may have left the history.
    pub bookmark: Bookmark,
}

/// # Waiting for a change
impl Hub {
    /// Blocks the thread for up to `timeout`, until a matching key has changed after a bookmark. In a task, call
    /// [`wait_for_change_async`](Self::wait_for_change_async) instead.
    ///
    /// Start with [`bookmark`](Self::bookmark), and then read the store. After each change, read the store again, or
    /// wait for the returned revision in your mirror. Always pass the returned bookmark to the next call.
    ///
    /// | situation | result |
    /// | --- | --- |
    /// | a matching key has changed after the bookmark, or changes now | `changed`, with the hub's newest bookmark |
    /// | the engine cannot tell, because of a compaction, a lag, another epoch or a rollback | `changed` at once, with the hub's newest bookmark. A call with that bookmark waits as usual |
    /// | the bookmark is ahead of this hub | the call waits for a change after the bookmark |
    /// | other keys change | the caller is not woken |
    /// | the time is up | not `changed`, with a bookmark that covers the writes to other keys |
    /// | the time is up while the call still searches the history | `changed`, because the engine cannot tell |
    ///
    /// The call counts as one watcher while it waits.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let seen = hub.bookmark();
    /// publisher.publish(Change::put("leader", "node 2"))?;
    /// let first = hub.wait_for_change("leader", seen, Duration::from_secs(30))?;
    /// assert!(first.changed);
    ///
    /// let second = hub.wait_for_change("leader", first.bookmark, Duration::from_millis(1))?;
    /// assert!(!second.changed);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](WatchError::Closed) if the engine has ended, or ends during the wait, and the errors of
    /// [`watch`](Self::watch). A bookmark that is too old or from another epoch is not an error: the call returns
    /// `changed`.
    #[doc(alias("long_poll", "blocking_query"))]
    pub fn wait_for_change(
        &self,
        selector: impl Into<Selector>,
        after: Bookmark,
        timeout: Duration,
    ) -> Result<Waited, WatchError> {
        let Some(mut watcher) = self.try_resume(selector.into(), after)? else {
            return Ok(self.changed());
        };
        match watcher.recv_timeout(timeout) {
            Ok(_) | Err(RecvTimeoutError::Lagged(_)) => Ok(self.changed()),
            Err(RecvTimeoutError::Closed(reason)) => Err(WatchError::Closed(reason)),
            Err(RecvTimeoutError::Timeout) => self.timed_out(&mut watcher),
        }
    }

    /// The async version of [`wait_for_change`](Self::wait_for_change), which waits until `timer` completes. kvwatch
    /// has no timer, so pass a sleep from your runtime, or [`pending`](std::future::pending) to wait without a limit.
    ///
    /// Cancel safe: dropping the future only ends the wait.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let seen = hub.bookmark();
    /// publisher.publish(Change::delete("lock"))?;
    /// let timer = std::future::pending::<()>(); // Or `tokio::time::sleep(limit)`.
    /// let waited = hub.wait_for_change_async("lock", seen, timer).await?;
    /// assert_eq!((waited.changed, waited.bookmark), (true, hub.bookmark()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`wait_for_change`](Self::wait_for_change).
    pub async fn wait_for_change_async(
        &self,
        selector: impl Into<Selector>,
        after: Bookmark,
        timer: impl IntoFuture,
    ) -> Result<Waited, WatchError> {
        let Some(mut watcher) = self.try_resume(selector.into(), after)? else {
            return Ok(self.changed());
        };
        let mut timer = pin!(timer.into_future());
        poll_fn(|cx| {
            Poll::Ready(match watcher.poll_ready(cx) {
                Poll::Ready(Ok(()) | Err(RecvError::Lagged(_))) => Ok(self.changed()),
                Poll::Ready(Err(RecvError::Closed(reason))) => Err(WatchError::Closed(reason)),
                Poll::Pending => {
                    ready!(timer.as_mut().poll(cx));
                    self.timed_out(&mut watcher)
                }
            })
        })
        .await
    }

    /// Returns `None` if the engine cannot tell what has happened after the bookmark.
    fn try_resume(
        &self,
        selector: Selector,
        after: Bookmark,
    ) -> Result<Option<Watcher>, WatchError> {
        match self.watch_with(selector, WatchOptions::new().after(after)) {
            Ok(watcher) => Ok(Some(watcher)),
            // An engine that has ended refuses the bookmark before it reports its end.
            Err(
                WatchError::Compacted { .. }
                | WatchError::OtherEpoch { .. }
                | WatchError::RolledBack { .. },
            ) => match self.end_reason() {
                Some(reason) => Err(WatchError::Closed(reason)),
                None => Ok(None),
            },
            Err(error) => Err(error),
        }
    }

    /// The caller reads its store next, so that read covers everything published by now, including any lag.
    fn changed(&self) -> Waited {
        Waited {
            changed: true,
            bookmark: self.bookmark(),
        }
    }

    fn timed_out(&self, watcher: &mut Watcher) -> Result<Waited, WatchError> {
        // The rest of the history may have a change, and searching it could take long.
        if watcher.is_behind() {
            return Ok(self.changed());
        }
        // Writes to other keys are dispatched lazily. `try_recv` dispatches them, which advances the bookmark.
        match watcher.try_recv() {
            Ok(_) | Err(TryRecvError::Lagged(_)) => Ok(self.changed()),
            Err(TryRecvError::Closed(reason)) => Err(WatchError::Closed(reason)),
            // The hub's own bookmark could cover a matching change that is being published right now.
            Err(TryRecvError::Empty) => Ok(Waited {
                changed: false,
                bookmark: watcher.bookmark(),
            }),
        }
    }
}
