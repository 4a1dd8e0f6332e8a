//! A store's commit and its publish in one call.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::{fmt, mem};

use super::Publisher;
use super::permit::WaitPolicy;
use crate::change::{Change, Revision};
use crate::engine::sequencer::Numbering;
use crate::error::PublishErrorKind;
use crate::selector::Selector;

/// # Committing and publishing
impl Publisher {
    /// Runs your store's `commit`, and publishes `changes` as one transaction. The engine assigns the revision.
    /// Waits for capacity before the commit.
    ///
    /// **Use it only for a store in this process.** Across a network, a commit can take effect after its error, and
    /// after a mirror has read the store again. Such a store needs a revision of its own, and a
    /// [`Committer`](https://docs.rs/kvwatch/latest/kvwatch/publishing/struct.Committer.html).
    ///
    /// If `commit` fails or panics, the store may have committed anyway, so the watchers of the keys in `changes` get a
    /// lag at once. If an earlier write is [in doubt](super::Permit#a-dropped-permit), or the lag for the previous revision
    /// is not dispatched yet and concerns all watchers, they all get this one too. Run the steps
    /// that can refuse a write, such as its SQL statements, before this call. Their errors then cause no lag.
    ///
    /// An engine with a [`Lineage`](crate::Lineage) or a [`Replay`](crate::Replay) source ends with
    /// [`EndReason::Unpublished`](crate::EndReason::Unpublished) in place of that lag, because its revisions must
    /// equal the store's, and it no longer knows the store's next revision.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, RecvError};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.commit([Change::put("a", "1")], || Ok::<_, &str>(()))?;
    /// assert_eq!(watcher.recv()?.value().unwrap(), "1");
    ///
    /// let failed = publisher.commit([Change::put("a", "2")], || Err("the disk is full"));
    /// assert!(failed.is_err());
    /// assert!(matches!(watcher.recv(), Err(RecvError::Lagged(_))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// `Ok(())` means that the store has every change. `commit` can return no other value, because a count of 0 or an
    /// inner error would mean that the store has refused the write. Check such a result before this call, as
    /// [the guide](https://docs.rs/kvwatch/latest/kvwatch/guide/library/#keep-a-copy) does.
    ///
    /// ```compile_fail,E0308
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, _hub) = Builder::new().spawn().unwrap();
    /// let update = || Ok::<usize, &str>(0); // It matches no row.
    /// publisher.commit([Change::put("a", "1")], || update()).unwrap();
    /// ```
    ///
    /// ```compile_fail,E0308
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, _hub) = Builder::new().spawn().unwrap();
    /// let compare_and_swap = || Ok::<Result<(), &str>, &str>(Err("conflict"));
    /// publisher.commit([Change::put("a", "1")], || compare_and_swap()).unwrap();
    /// ```
    ///
    /// The commit must block, so that no cancellation can come between it and the publish. In a task, call this
    /// method within `spawn_blocking`. For a commit that awaits, use a
    /// [`Committer`](https://docs.rs/kvwatch/latest/kvwatch/publishing/struct.Committer.html):
    ///
    /// ```compile_fail,E0728
    /// # use kvwatch_core::{Change, Publisher};
    /// async fn write(publisher: &mut Publisher) {
    ///     let commit = async { Ok::<_, &str>(()) };
    ///     publisher.commit([Change::put("a", "1")], || commit.await).unwrap();
    /// }
    /// ```
    ///
    /// # Errors
    /// [`Store`](CommitError::Store) with the error of `commit`, or [`Publish`](CommitError::Publish) with those of
    /// [`publish_transaction`](Self::publish_transaction). If the engine has ended or refuses the changes, `commit`
    /// does not run.
    pub fn commit<E>(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
        commit: impl FnOnce() -> Result<(), E>,
    ) -> Result<Revision, CommitError<E>> {
        // The store has committed nothing yet, so a panic of the iterator leaves no doubt.
        self.fill_chunk([(self.sequencer.next_assigned(), changes)], |_| {});
        // After these checks, only the end of the engine can refuse the changes.
        let revision = self
            .before_assigning()
            .and_then(|()| self.admit_chunk(WaitPolicy::Block))
            .inspect_err(|_| self.chunk.clear())?;
        self.sequencer.note_numbering(Numbering::EngineForChanges);
        // A mirror that reads the store from now on may see this commit, and then waits for its revision.
        self.engine.pipeline().revisions.mark_committing(revision);
        let outcome = catch_unwind(AssertUnwindSafe(commit));
        if !matches!(outcome, Ok(Ok(()))) {
            self.report_failed_commit(revision);
        }
        let committed = outcome.unwrap_or_else(|panic| resume_unwind(panic));
        committed.map_err(CommitError::Store)?;
        let sent = self.send_assigned(WaitPolicy::Try);
        Ok(sent.inspect_err(|_| self.chunk.clear())?)
    }

    /// Reports the chunk as lost, to the watchers of its keys. The failed commit uses up its revision, because a mirror
    /// may be waiting for that revision.
    #[cold]
    fn report_failed_commit(&mut self, revision: Revision) {
        let failed = mem::take(&mut self.chunk);
        if self.sequencer.is_in_doubt() {
            // An earlier write may have changed any key.
            return self.report_unknown_commit();
        }
        self.end_if_revisions_must_match_store();
        self.chunk.begin(revision);
        // Capacity is reserved, so this fails only if the engine has stopped, as it may just have. Watchers then get its end.
        _ = self.send_incomplete(Selector::any(failed.keys().map(Selector::exact)));
    }
}

/// The error returned by [`Publisher::commit`] and by
/// [`Committer::commit`](https://docs.rs/kvwatch/latest/kvwatch/publishing/struct.Committer.html#method.commit).
///
/// The store may have committed despite the error, so check before you retry. If it has committed, watchers get a lag
/// in place of the changes, or end with an error.
#[derive(Debug)]
#[non_exhaustive]
pub enum CommitError<E> {
    /// The commit has failed, or a committer's `read_revision` has failed before the commit.
    Store(E),
    /// A committer's commit, or its call of `read_revision` before the commit, has not finished in time.
    Timeout,
    /// The engine has refused the transactions, or has ended. If it has ended with
    /// [`SourceReset`](crate::EndReason::SourceReset), the store has lost commits: build a new engine and a new committer.
    Publish(PublishErrorKind),
}

impl<E> From<PublishErrorKind> for CommitError<E> {
    fn from(kind: PublishErrorKind) -> Self {
        Self::Publish(kind)
    }
}

impl<E: fmt::Display> fmt::Display for CommitError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => error.fmt(f),
            Self::Timeout => f.write_str(
                "the store has not answered within the committer's timeout, and may still commit: check before you retry",
            ),
            Self::Publish(kind) => kind.fmt(f),
        }
    }
}

// Not `E: Error`, which `Box<dyn Error>` does not implement.
impl<E: fmt::Debug + fmt::Display> Error for CommitError<E> {}
