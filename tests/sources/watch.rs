//! A watcher with random options, and the trace that the checker judges.

use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::{
    Bookmark, Change, Filter, Hub, Lagged, RecvError, Revision, TryRecvError, WatchError,
    WatchOptions, Watcher, Writer,
};
use kvwatch_tests::checker::{Complete, assert_kept};
use kvwatch_tests::record::{Item, Seen, Trace};
use kvwatch_tests::selector::NaiveSelector;

use crate::ledger::{KEYS, Ledger, key};
use crate::options::pick;
use crate::runner::{PATIENCE, count};
use crate::store::{Feature, PREFIX, Store};

pub(crate) struct Watch {
    watcher: Watcher,
    pub(crate) trace: Trace,
    /// Whether it leaves out the changes of its process's writer.
    is_not_by: bool,
    /// Whether its process delivers values.
    has_values: bool,
    decode: fn(&Bytes) -> Bytes,
    /// The last lag that heals.
    healing: Option<Lagged>,
    rng: Rng,
    /// The bookmarks that the watcher has handed out.
    pub(crate) bookmarks: Vec<Bookmark>,
}

impl Watch {
    /// Watches from now on, or after a bookmark.
    pub(crate) fn open<S: Store>(
        hub: &Hub,
        after: Option<Bookmark>,
        writer: Option<&Writer>,
        has_values: bool,
        mut rng: Rng,
    ) -> Result<Self, WatchError> {
        let selectors = [
            NaiveSelector::All,
            NaiveSelector::Prefix(PREFIX.into()),
            NaiveSelector::Exact(key(rng.usize(..KEYS)).into()),
            NaiveSelector::Range(key(2).into(), key(5).into()),
        ];
        let selector = pick(&mut rng, selectors);
        let filter = match rng.u8(..8) {
            0 => Filter::Puts,
            1 => Filter::Deletes,
            _ => Filter::All,
        };
        let prev = rng.bool() && has_values;
        let writer = writer.filter(|_| rng.bool());
        let mut options = WatchOptions::new().filter(filter).prev_value(prev);
        if let Some(bookmark) = after {
            options = options.after(bookmark);
        }
        if let Some(writer) = writer {
            options = options.not_by(writer);
        }
        let watcher = hub.watch_with(selector.to_selector(), options)?;
        let not_by = if writer.is_some() { ", not_by" } else { "" };
        let name = format!(
            "({:?}, {filter:?}{not_by}, after {after:?})",
            watcher.selector()
        );
        let trace = Trace {
            filter,
            prev,
            requested_start: after.map(|bookmark| bookmark.revision + 1),
            ..Trace::new(name, selector, &watcher)
        };
        Ok(Self {
            bookmarks: vec![watcher.bookmark()],
            watcher,
            trace,
            is_not_by: writer.is_some(),
            has_values,
            decode: S::decode,
            healing: None,
            rng,
        })
    }

    /// Receives once without waiting, and returns whether an event or a lag arrived.
    pub(crate) fn receive(&mut self) -> bool {
        if self.trace.end().is_some() {
            return false;
        }
        let next = self.next();
        match next {
            Some(Err(RecvError::Lagged(lagged))) if lagged.heals => {
                count("healed");
                self.healing = Some(lagged);
            }
            Some(Err(RecvError::Lagged(_))) => count("lagged"),
            _ => {}
        }
        let has_more = next.is_some_and(|next| self.trace.record(next));
        let bookmark = self.watcher.bookmark();
        if has_more || self.bookmarks.last() != Some(&bookmark) {
            let progress = self.progress_of(bookmark);
            self.trace.items.push(Item::Progress(progress));
        }
        if self.bookmarks.last() != Some(&bookmark) {
            self.bookmarks.push(bookmark);
        }
        has_more
    }

    /// The progress that a bookmark stands for. It stays before a lag that heals until the difference is
    /// delivered.
    fn progress_of(&self, bookmark: Bookmark) -> Revision {
        let Some(gap) = self.healing else {
            return bookmark.revision;
        };
        let is_within = (gap.first..=gap.last).contains(&bookmark.revision);
        assert!(!is_within, "bookmark {bookmark} is within {gap:?}");
        if bookmark.revision == gap.first - 1 {
            gap.last
        } else {
            bookmark.revision
        }
    }

    fn next(&mut self) -> Option<Result<Item, RecvError>> {
        let (decode, has_values) = (self.decode, self.has_values);
        let seen = |event: Seen| Seen {
            // Without values, a put is empty unless an earlier run has logged its value.
            value: event.value.map(|value| {
                if has_values {
                    decode(&value)
                } else {
                    Bytes::new()
                }
            }),
            prev: event.prev.map(|value| decode(&value)),
            ..event
        };
        let received = match self.rng.u8(..3) {
            0 => self
                .watcher
                .try_recv()
                .map(|event| Item::Event(seen((&event).into()))),
            1 => self
                .watcher
                .try_recv_batch()
                .map(|batch| Item::Batch(batch.iter().map(|event| seen(event.into())).collect())),
            _ => {
                let mut cx = Context::from_waker(Waker::noop());
                let Poll::Ready(received) = self.watcher.poll_recv(&mut cx) else {
                    return None;
                };
                return Some(received.map(|event| Item::Event(seen((&event).into()))));
            }
        };
        match received {
            Ok(item) => Some(Ok(item)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Lagged(lagged)) => Some(Err(RecvError::Lagged(lagged))),
            Err(TryRecvError::Closed(reason)) => Some(Err(RecvError::Closed(reason))),
        }
    }

    /// Receives until the progress reaches this revision, or the watcher ends.
    pub(crate) fn receive_up_to(&mut self, revision: Revision) {
        let deadline = Instant::now() + *PATIENCE;
        let mut pause = Duration::ZERO;
        loop {
            while self.receive() {}
            let progress = self.watcher.progress();
            if progress >= revision || self.trace.end().is_some() {
                return;
            }
            let name = &self.trace.name;
            assert!(
                Instant::now() < deadline,
                "watcher {name} stays at {progress}"
            );
            thread::sleep(pause);
            pause = (pause + Duration::from_micros(10)).min(Duration::from_millis(5));
        }
    }

    /// Checks the promises.
    pub(crate) fn judge<S: Store>(&self, source: &S, ledger: &Ledger, complete: Complete) {
        let own = source.writer().filter(|_| self.is_not_by);
        let hidden = own.map_or(&[][..], |(_, revisions)| revisions);
        let keeps_order = S::FEATURES.contains(&Feature::Sequences);
        let mut log = ledger.log(&self.trace, hidden, keeps_order);
        for (revision, changes) in &mut log.transactions {
            if source.may_lose(*revision) {
                log.dropped.insert(*revision);
            }
            if !self.has_values {
                for put in changes.iter_mut().filter(|it| it.value().is_some()) {
                    *put = Change::put(put.key().clone(), "");
                }
            }
        }
        assert_kept(&log, &self.trace, complete);
    }
}
