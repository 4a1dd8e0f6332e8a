//! Polling, for futures that are written by hand.

use std::task::{Context, Poll};

use super::Publisher;
use crate::change::Revision;
use crate::end::EndReason;
use crate::sync::wait::Waiter;

/// # Polling
impl Publisher {
    /// Polls until the publisher's queue has capacity for one publish call. Once this returns `Ready`, the next
    /// publish does not wait.
    ///
    /// After `Pending`, the waker is woken when half of the queue is free. Only the waker from the most recent call
    /// is kept, and the publisher's async methods replace it too.
    ///
    /// Cancel safe: it reserves nothing.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::future::poll_fn;
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let room = poll_fn(|cx| publisher.poll_reserve(cx)).await;
    /// assert!(room.is_ok());
    /// publisher.try_reserve()?.publish(Change::put("a", "1"))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns the end reason if the engine has stopped.
    pub fn poll_reserve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), EndReason>> {
        self.sender.poll_room(cx)
    }

    /// Polls for the lowest revision above `above` that someone is waiting for in
    /// [`Hub::wait_for`](crate::Hub::wait_for), its async variant, or a mirror.
    ///
    /// Use this if you follow a remote store, and must ask that store for its latest revision. You can then ask only
    /// while someone waits. Afterwards, poll again with the returned revision as `above`. Waits for the end of the
    /// engine do not count.
    ///
    /// Cancel safe: it only registers the waker. Only the waker from the most recent call is woken.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::Builder;
    /// use std::task::{Context, Poll, Waker};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut cx = Context::from_waker(Waker::noop());
    /// assert_eq!(publisher.poll_wanted(&mut cx, 0), Poll::Pending);
    /// let mut wait = Box::pin(hub.wait_for_async(7));
    /// assert!(std::future::Future::poll(wait.as_mut(), &mut cx).is_pending());
    /// assert_eq!(publisher.poll_wanted(&mut cx, 0), Poll::Ready(Ok(7)));
    /// assert_eq!(publisher.poll_wanted(&mut cx, 7), Poll::Pending);
    /// # Ok::<(), kvwatch::BuildError>(())
    /// ```
    ///
    /// # Errors
    /// Returns the end reason if the engine has stopped.
    pub fn poll_wanted(
        &mut self,
        cx: &mut Context<'_>,
        above: Revision,
    ) -> Poll<Result<Revision, EndReason>> {
        let engine = self.sender.engine();
        let publisher = Waiter::Task(cx.waker().clone());
        let wanted = engine.pipeline().waiters.lowest_above(above, publisher);
        match (engine.pipeline().ended(), wanted) {
            (Some(reason), _) => Poll::Ready(Err(reason)),
            (None, Some(revision)) => Poll::Ready(Ok(revision)),
            (None, None) => Poll::Pending,
        }
    }
}
