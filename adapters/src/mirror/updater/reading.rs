//! The phase that reads the store, up to the moment at which readers see the result.

use std::future::{Future, poll_fn};
use std::mem;
use std::pin::pin;
use std::task::{Context, Poll};

use kvwatch_core::Numbering;

use super::{Outcome, Phase, Updater};
use crate::mirror::catch_up::CatchUp;
use crate::mirror::error::MirrorError;
use crate::mirror::past::PastView;
use crate::mirror::snapshot::{Snapshot, SnapshotReader, SnapshotRequest};
use crate::mirror::step::Step;
use crate::mirror::view::View;
use crate::{MAX_REVISION, RecvError, Revision, WatchError, Watcher};

impl<R: SnapshotReader, T> Updater<R, T> {
    /// Reads the store, unless the mirror must end before the read does.
    pub(in crate::mirror) async fn read_store(&mut self, at_least: Revision) -> Outcome<R> {
        if self.has_state {
            self.shared.start_resync();
        }
        self.reads.is_behind = false;
        let mut request = SnapshotRequest::new(self.shared.selector.clone(), at_least);
        request.has_state = self.has_state;
        let before = self.shared.hub.revision();
        let read = {
            let mut interrupted = pin!(self.shared.interrupted());
            match poll_fn(|cx| Poll::Ready(interrupted.as_mut().poll(cx))).await {
                Poll::Ready(reason) => Err(reason),
                Poll::Pending => {
                    let mut reading = pin!(self.reader.read(request));
                    poll_fn(|cx| {
                        // Polled first, because it may block the thread. The store may be put back to
                        // another state meanwhile.
                        let read = reading.as_mut().poll(cx);
                        match interrupted.as_mut().poll(cx) {
                            Poll::Ready(reason) => Poll::Ready(Err(reason)),
                            Poll::Pending => read.map(Ok),
                        }
                    })
                    .await
                }
            }
        };
        let read = match read {
            Ok(read) => read,
            Err(reason) => return self.end(reason).map(Some),
        };
        read.map_err(MirrorError::Read)
            .and_then(|snapshot| self.install(snapshot, at_least, before))
            .inspect_err(|error| self.shared.read_failed(error.to_string()))
    }

    /// Accepts a snapshot, if it is not older than the view and connects to a watcher. `before` is the hub's revision
    /// before the read.
    fn install(&mut self, snapshot: Snapshot, at_least: Revision, before: Revision) -> Outcome<R> {
        let hub = &self.shared.hub;
        let after = hub.begun_revision();
        if (self.catch_up.as_ref()).is_some_and(|first| first.revision() < after) {
            // The commit that the first read needed has begun. This read could need yet another one.
            self.phase = Phase::Following;
            return Ok(None);
        }
        let number = snapshot.revision();
        if number > MAX_REVISION {
            return Err(MirrorError::Revision { revision: number });
        }
        let read = snapshot.into_view();
        // The read has every commit up to `revision`, and may have those up to `claimed`.
        let (revision, claimed) = match hub.numbering() {
            Numbering::Store => (number, number),
            // The first publish will show whether the number is right: see `check_numbering`.
            Numbering::Unknown => (number.min(before), number),
            // A mirror without a store starts from the state before the first publish.
            _ if number == 0 && read.is_empty() => (0, 0),
            // The store counts differently, or not at all. The read is current, and may have every commit that has
            // begun. Applying the events from a lower number on does no harm.
            _ => (number.min(before).max(at_least), number.max(after)),
        };
        self.connect(revision, at_least)?;
        self.reads.trusted_ahead = (revision > before).then_some(revision);
        self.catch_up = None;

        let mut read = read.into_matching(&self.shared.selector);
        if self.has_state {
            read = self.view.keep_missing(read);
        }
        if (revision, claimed) != (number, number) {
            read.revision = revision;
            read.changed = revision;
            read.claimed = claimed;
        }
        // If this panics, the next step reads the store again.
        let read = self.decode.read(read);
        self.phase = Phase::Following;
        if revision < claimed.min(after) {
            self.catch_up = Some(CatchUp::new(read, before, after));
            return Ok(None);
        }
        Ok(Some(self.show_read(read)))
    }

    /// Ensures that the watcher delivers every event after a read at `revision`.
    fn connect(
        &mut self,
        revision: Revision,
        at_least: Revision,
    ) -> Result<(), MirrorError<R::Error>> {
        // 0 before the first read.
        let applied = self.view.revision;
        if revision < applied {
            return Err(MirrorError::WentBack { revision, applied });
        }
        if revision >= at_least {
            return Ok(());
        }
        if at_least <= self.reads.rewound_for {
            // The last new watcher has run into this lag, and so would the next one.
            self.reads.is_behind = true;
            return Err(MirrorError::Stale {
                revision,
                at_least,
                oldest: Some(at_least + 1),
            });
        }
        self.watcher = self.watch_after(revision, at_least)?;
        self.reads.rewound_for = at_least;
        Ok(())
    }

    /// Registers a watcher that starts right after a read that is older than the current watcher.
    fn watch_after(
        &self,
        revision: Revision,
        at_least: Revision,
    ) -> Result<Watcher, MirrorError<R::Error>> {
        let options = self.options.watch_options().start_revision(revision + 1);
        let stale = |oldest| MirrorError::Stale {
            revision,
            at_least,
            oldest,
        };
        match self.shared.hub.watch_with(&self.shared.selector, options) {
            Ok(watcher) => Ok(watcher),
            Err(WatchError::Compacted { oldest, .. }) => Err(stale(Some(oldest))),
            Err(WatchError::Closed(_)) => Err(stale(None)),
            Err(refused) => Err(MirrorError::Watch(refused)),
        }
    }

    /// Shows the result of a read to readers.
    fn show_read(&mut self, view: View<T>) -> Step {
        let revision = view.revision;
        self.healing = None;
        let old = mem::replace(&mut self.view, view);
        if !mem::replace(&mut self.has_state, true) {
            // Before the first read nothing was known.
            self.show(Vec::new());
            return Step::Loaded { revision };
        }
        let upto = old.revision;
        self.show(vec![PastView { view: old, upto }]);
        Step::Resynced { revision }
    }

    /// Applies what the watcher reports to a read that readers do not see yet, and shows it once it has caught up.
    pub(super) fn poll_catch_up(
        &mut self,
        mut catch_up: CatchUp<T>,
        polled: Poll<Result<(), RecvError>>,
        cx: &mut Context<'_>,
    ) -> Poll<Outcome<R>> {
        let target = catch_up.target(self.shared.hub.begun_revision());
        match polled {
            Poll::Ready(Ok(())) => {
                if let Ok(batch) = self.watcher.try_recv_batch() {
                    // If decoding panics, the batch is lost, and the next step reads the store again.
                    let at_least = batch.last_revision();
                    self.phase = Phase::Reading { at_least };
                    catch_up.apply(&batch, &mut *self.decode);
                    self.phase = Phase::Following;
                }
            }
            Poll::Ready(Err(RecvError::Lagged(lagged))) => {
                let at_least = lagged.last + u64::from(lagged.heals);
                if !catch_up.skip_lag(at_least) {
                    // A store that outruns every read must still give readers a newer state each time.
                    self.phase = Phase::Reading { at_least };
                    return Poll::Ready(Ok(Some(self.show_read(catch_up.into_read()))));
                }
            }
            Poll::Ready(Err(RecvError::Closed(reason))) => {
                catch_up.advance(self.watcher.progress());
                if catch_up.revision() < target {
                    return Poll::Ready(self.end(reason).map(Some));
                }
            }
            Poll::Pending => {
                // The last revisions may not match the selector.
                let _ = self.poll_reached(target, cx);
                catch_up.advance(self.watcher.progress());
            }
        }
        if catch_up.revision() < target {
            self.catch_up = Some(catch_up);
            return polled.map(|_| Ok(None));
        }
        if catch_up.is_whole(self.shared.hub.numbering()) {
            return Poll::Ready(Ok(Some(self.show_read(catch_up.into_view()))));
        }
        let at_least = catch_up.revision();
        self.phase = Phase::Reading { at_least };
        self.catch_up = Some(catch_up);
        Poll::Ready(Ok(None))
    }

    /// Judges the number of the last read again, because later publishes show who chooses the revisions.
    pub(super) fn check_numbering(&mut self) {
        let hub = &self.shared.hub;
        if self.view.claimed > self.view.revision && hub.numbering() == Numbering::Store {
            // The store was read before its first publish, and its number was right.
            self.view.revision = self.view.claimed;
            self.view.changed = self.view.claimed;
            self.reads.trusted_ahead = Some(self.view.claimed);
            self.show(Vec::new());
        } else if self.reads.trusted_ahead == Some(self.view.revision)
            && hub.numbering() > Numbering::Store
        {
            // The store has stopped passing its revisions, so the view may lack events that it would skip.
            let at_least = hub.revision();
            self.phase = Phase::Reading { at_least };
        }
    }
}
