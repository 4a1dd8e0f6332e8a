//! The task that commits, publishes, and compares the store's revision with the engine's.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use super::queue::{ClearOnDrop, Commit, Failure, Job, Queue};
use kvwatch_core::{CommitError, EndReason, PublishErrorKind, Publisher, Revision};

/// The store has lost commits that the engine has published.
const ROLLED_BACK: PublishErrorKind = PublishErrorKind::Closed(EndReason::SourceReset);

pub(super) struct Task<E, F, T> {
    publisher: Publisher,
    queue: ClearOnDrop<E>,
    read_revision: F,
    /// Starts a timer of one timeout.
    timer: T,
    /// The commits since the last publish that have timed out, and that no read has shown. They may still land.
    late_commits: usize,
    /// Whether the last commit has failed or the last read has timed out, so that the next read needs no pause.
    is_read_due: bool,
    is_rolled_back: bool,
}

impl<E, F, R, T, S> Task<E, F, T>
where
    F: FnMut() -> R,
    R: Future<Output = Result<Revision, E>>,
    T: Fn() -> S,
    S: Future,
{
    pub(super) fn new(
        publisher: Publisher,
        queue: Arc<Queue<E>>,
        read_revision: F,
        timer: T,
    ) -> Self {
        Self {
            publisher,
            queue: ClearOnDrop(queue),
            read_revision,
            timer,
            late_commits: 0,
            is_read_due: false,
            is_rolled_back: false,
        }
    }

    pub(super) async fn run(mut self) -> EndReason {
        let hub = self.publisher.hub();
        while !self.is_rolled_back && hub.end_reason().is_none() {
            let pause = (!self.is_read_due).then(&self.timer);
            let pause = async move {
                if let Some(pause) = pause {
                    pause.await;
                }
            };
            let queue = &self.queue.0;
            match before(pause, poll_fn(|cx| queue.poll_pop(cx))).await {
                Some(Some(job)) => self.run_job(job).await,
                // No caller waits for this read. If it fails, the next one follows.
                None => _ = self.compare().await,
                Some(None) => {
                    if self.compare().await.is_err() {
                        self.publisher.leave_in_doubt();
                    }
                    break;
                }
            }
        }
        drop(self.queue);
        if self.is_rolled_back {
            self.publisher.start_reset();
        } else {
            drop(self.publisher);
        }
        hub.ended().await
    }

    async fn run_job(&mut self, job: Job<E>) {
        let Job { commit, reply } = job;
        let result = match self.compare().await {
            Ok(()) => self.commit(commit, || reply.is_canceled()).await,
            Err(error) => Err(error.into()),
        };
        drop(reply.send(result));
    }

    /// Reads the store's revision, and reports the commits that the engine lacks as lost.
    async fn compare(&mut self) -> Result<(), CommitError<E>> {
        let stored = before((self.timer)(), (self.read_revision)()).await;
        self.is_read_due = stored.is_none();
        let stored = stored
            .ok_or(CommitError::Timeout)?
            .map_err(CommitError::Store)?;
        if stored < self.publisher.revision() {
            self.is_rolled_back = true;
            return Err(ROLLED_BACK.into());
        }
        if stored > self.publisher.revision() {
            self.late_commits = self.late_commits.saturating_sub(1);
        }
        // This also ends the doubt about a commit that has failed.
        let reported = self.publisher.lost(stored);
        reported.map_err(|refused| refused.kind())?;
        if self.late_commits > 0 {
            self.publisher.leave_in_doubt();
        }
        Ok(())
    }

    /// Commits and publishes. Each early return drops the permit, and so leaves the commit in doubt.
    async fn commit(
        &mut self,
        commit: Commit<E>,
        is_cancelled: impl FnOnce() -> bool,
    ) -> Result<Revision, Failure<E>> {
        let published = self.publisher.revision();
        let permit = self.publisher.reserve_async().await;
        let permit = permit.map_err(|end| refused(PublishErrorKind::Closed(end.reason())))?;
        if is_cancelled() {
            permit.abort();
            return Ok(published);
        }
        self.is_read_due = true;
        let Some(committed) = before((self.timer)(), commit).await else {
            self.late_commits += 1;
            return Err(CommitError::Timeout.into());
        };
        let transactions = committed?;
        if let Some(&(first, _)) = transactions.first() {
            if first <= published {
                // The store has lost commits since the read, and has used one of their revisions again.
                self.is_rolled_back = true;
                return Err(refused(ROLLED_BACK));
            }
            // If a late commit has landed before this one, the publish skips its revision and reports the lag.
            self.late_commits = 0;
        }
        let last = permit.publish_transactions(transactions);
        self.is_read_due = last.is_err();
        last.map_err(|error| refused(error.kind()))
    }
}

fn refused<E>(kind: PublishErrorKind) -> Failure<E> {
    CommitError::Publish(kind).into()
}

/// Returns the result of `call`, or `None` if `timer` ends first.
async fn before<T>(timer: impl Future, call: impl Future<Output = T>) -> Option<T> {
    let mut timer = pin!(timer);
    let mut call = pin!(call);
    poll_fn(|cx| match call.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => timer.as_mut().poll(cx).map(|_| None),
    })
    .await
}
