//! Waiting until everything up to a revision has been dispatched.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use crate::change::Revision;
use crate::engine::Engine;
use crate::engine::scheduler::blocking::Awaited;
use crate::error::WaitError;
use crate::sync::wait::Waiter;

/// A future that completes when everything up to a revision has been dispatched. Returned by
/// [`Hub::wait_for_async`](crate::Hub::wait_for_async).
///
/// It fails with [`WaitError::Closed`] if the engine ends first, and works on any executor.
///
/// Cancel safe: dropping it only ends the wait.
///
/// ```
/// # use kvwatch_core::Builder;
/// # use futures::FutureExt;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut reached = hub.wait_for_async(1);
/// assert!((&mut reached).now_or_never().is_none()); // Revision 1 is not published yet.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a future does nothing until it is polled"]
#[derive(Debug)]
pub struct Reached {
    engine: Arc<Engine>,
    revision: Revision,
    ticket: u64,
}

impl Reached {
    pub(crate) fn new(engine: Arc<Engine>, revision: Revision) -> Self {
        Self {
            ticket: engine.pipeline().waiters.ticket(),
            engine,
            revision,
        }
    }

    fn outcome(&self) -> Option<Result<(), WaitError>> {
        // The end is read first: a revision that was dispatched before the end stays dispatched.
        let ended = self.engine.pipeline().waiters.ended();
        if self.engine.pipeline().revisions.dispatched() >= self.revision {
            Some(Ok(()))
        } else {
            let wanted = self.revision;
            ended.map(|reason| Err(WaitError::Closed { wanted, reason }))
        }
    }

    /// Checks the outcome, registers a waiter, and checks again.
    fn check(&self, waiter: impl FnOnce() -> Waiter) -> Option<Result<(), WaitError>> {
        if let Some(outcome) = self.outcome() {
            return Some(outcome);
        }
        let engine = &self.engine;
        engine.scheduler.wake_one(engine.pipeline().waiters.wait(
            self.revision,
            self.ticket,
            waiter(),
        ));
        engine.scheduler.before_revision_wait(self.revision);
        // Races with `Scheduler::apply`, which marks the revision and then takes the waiters.
        self.outcome()
    }

    /// Waits on this thread.
    pub(crate) fn block(self, deadline: Instant) -> Result<(), WaitError> {
        // The waiter stays registered until there is an outcome.
        let wait = || {
            self.engine
                .scheduler
                .block(Awaited::Dispatch, Some(deadline), || self.outcome())
        };
        let (wanted, outcome) = (self.revision, self.check(Waiter::this_thread).or_else(wait));
        outcome.unwrap_or(Err(WaitError::Timeout { wanted }))
    }
}

impl Future for Reached {
    type Output = Result<(), WaitError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.check(|| Waiter::Task(cx.waker().clone())) {
            Some(outcome) => Poll::Ready(outcome),
            None => Poll::Pending,
        }
    }
}

impl Drop for Reached {
    fn drop(&mut self) {
        self.engine
            .pipeline()
            .waiters
            .forget(self.revision, self.ticket);
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Builder, Change, EndReason};

    #[test]
    fn wait_that_starts_during_a_failure_ends() {
        let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
        // No watcher wants it, so it stays in the ingress.
        let wanted = publisher.publish(Change::put("k", "v")).unwrap();
        let outcome = hub.wait_for_async(wanted).check(|| {
            drop(dispatcher);
            Waiter::this_thread()
        });
        let reason = EndReason::Failed;
        assert_eq!(outcome, Some(Err(WaitError::Closed { wanted, reason })));
    }
}
