//! Ends a request at its deadline.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use super::deadline::Deadline;

/// The timer of a request. Without a deadline it never expires.
pub(crate) struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    pub(crate) fn new(deadline: Option<Deadline>) -> Self {
        Self(deadline.map(|Deadline(end)| Box::pin(sleep_until(end))))
    }

    /// Fails if the deadline has passed. Otherwise wakes the task when it does.
    pub(crate) fn check(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        // The clock counts too: on a busy runtime a timer fires late.
        if let Some(sleep) = &mut self.0
            && (sleep.as_mut().poll(cx).is_ready() || sleep.deadline() <= Instant::now())
        {
            return Err(Status::deadline_exceeded("context deadline exceeded"));
        }
        Ok(())
    }

    /// Runs `work` until the deadline. A result that is ready wins, because its effects have happened.
    pub(crate) async fn run<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Status> {
        let mut work = pin!(work);
        poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            self.check(cx)?;
            Poll::Pending
        })
        .await
    }
}
