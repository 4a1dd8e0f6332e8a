//! The loop of `tail` and `run`: it follows a source through restores and gaps, and feeds an [`Output`].

mod lines;
mod position;

use std::cell::RefCell;
use std::fmt::Display;
use std::time::{Duration, Instant};

use kvwatch::mirror::View;
use kvwatch::{
    Batch, Bookmark, EndReason, LagReason, RecvError, Revision, Selector, WatchError, WatchOptions,
    Watcher,
};
use tokio::time::timeout;

pub(crate) use self::lines::Lines;
pub(crate) use self::position::{PositionFile, Progress, Unfinished};
use crate::args;
use crate::error::Error;
use crate::source::{Opened, Patience, Start};
use crate::stop::Stop;
use crate::terminal::say;

/// While only other keys change, the position is stored this often. It would otherwise drop out of the log.
const QUIET: Duration = Duration::from_secs(5);

/// How often `--once` checks whether the backlog has ended. Its last revision may have no event for these keys.
const POLL: Duration = Duration::from_millis(20);

const AT_START: &str = "the start";

/// The limits of the watcher's queue for a remote source, which sends a backlog in one burst. What exceeds the queue
/// and the history must be requested again, so each request should fill a large queue.
const QUEUE_EVENTS: usize = 1 << 16;
const QUEUE_BYTES: usize = 32 << 20;

/// The consumer of the lines. It owns the position file, because only it knows when lines have taken effect.
///
/// The follower never waits between lines and the [`record`](Self::record) that covers them.
pub(crate) trait Output {
    fn file(&self) -> Option<&PositionFile>;

    fn reset(&mut self, reason: &str) -> Result<(), Error>;

    fn state(&mut self, reason: &str, view: &View, has_rows: bool) -> Result<(), Error>;

    fn changes(&mut self, batch: &Batch<'_>, has_rows: bool) -> Result<Intake, Error>;

    /// Stores the progress once all earlier lines have taken effect.
    fn record(&mut self, progress: Progress, keys: &Selector) -> Result<(), Error>;
}

/// What an output did with changes.
pub(crate) enum Intake {
    Accepted,
    /// It has dropped these and earlier lines for this cause, and needs a reset.
    Dropped(&'static str),
}

/// The ways in which the commands follow differently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Tail,
    /// Ends after the state or the backlog.
    Once,
    /// A start that cannot resume gives a reset, where `tail` is silent or refuses.
    Run,
}

/// Why the follower leaves a watcher.
enum Break {
    Stopped,
    /// Changes are missing, and the output starts anew. It has this reason.
    Gap(String),
    /// The hub has ended, or has dropped changes that its source still has.
    Reopen,
}

struct Follower<'a> {
    args: &'a args::Follow,
    mode: Mode,
    output: &'a RefCell<dyn Output>,
    progress: Option<Progress>,
    /// The keys of this run's progress. Without flags, the source chooses them each time it is opened.
    keys: Option<Selector>,
    /// The revision at which `--once` ends.
    end: Option<Revision>,
    patience: Patience,
    stop: Stop,
}

/// Follows the source until the user stops it. The output is never borrowed while this waits.
pub(crate) async fn follow(
    args: &args::Follow,
    mode: Mode,
    output: &RefCell<dyn Output>,
    stop: Stop,
) -> Result<(), Error> {
    let progress = (output.borrow().file()).and_then(|it| it.progress().cloned());
    let mut follower = Follower {
        args,
        mode,
        output,
        patience: (progress.as_ref()).map_or(Patience::None, |_| Patience::Full),
        progress,
        keys: None,
        end: None,
        stop: stop.clone(),
    };
    let mut opened = stop.or(follower.open()).await;
    while let Some(source) = opened.take().transpose()? {
        if let Some(file) = output.borrow().file() {
            file.check_keys(&source.selector)?;
        }
        let end = tokio::select! {
            biased;
            end = follower.follow(&source) => end?,
            // Columns that were left out come with a lag, at their place in the output.
            () = source.outdated(None), if source.kind.is_remote || !source.keyed.is_empty() => Break::Reopen,
        };
        if let Break::Reopen = end {
            drop(source);
            opened = match mode {
                Mode::Once => stop.or(Opened::open(&args.keys, follower.start())).await,
                _ => stop.or(Opened::reopen(&args.keys, follower.start())).await,
            };
        }
    }
    Ok(())
}

impl Follower<'_> {
    fn start(&self) -> Start {
        Start {
            after: self.progress.clone().map(|it| it.position),
            is_durable: self.args.position.is_some() && self.mode != Mode::Run,
            wants_prev: self.args.prev,
        }
    }

    /// Opens the source for the first time, and finds the end of `--once`.
    async fn open(&mut self) -> Result<Opened, Error> {
        let (keys, start) = (&self.args.keys, self.start());
        self.end = match (self.mode, &start.after) {
            // A source that resumes may start in the past. Only one without a position knows the present.
            (Mode::Once, Some(_)) => {
                let mut present = start.clone();
                present.after = None;
                Some(Opened::open(keys, present).await?.hub.revision())
            }
            (Mode::Once, None) => Some(0),
            _ => None,
        };
        Opened::open(keys, start).await
    }

    fn bookmark(&self) -> Option<Bookmark> {
        Some(self.progress.as_ref()?.position.bookmark)
    }

    /// Whether the source has chosen other keys than those of the earlier lines.
    fn has_other_keys(&self, source: &Opened) -> bool {
        match (&self.keys, self.output.borrow().file()) {
            (Some(keys), _) => *keys != source.selector,
            (None, Some(file)) => self.args.keys.are_all() && file.has_other_keys(&source.selector),
            (None, None) => false,
        }
    }

    /// Whether a source that was opened at `first` may still have the changes that its hub has dropped.
    /// Each new attempt must make progress.
    fn can_request_again(&self, source: &Opened, first: Option<Bookmark>) -> bool {
        source.kind.is_remote && self.bookmark() != first
    }

    /// Returns why the changes after the position would not continue the output.
    fn gap(&self, source: &Opened) -> Option<String> {
        let Some(progress) = &self.progress else {
            let cannot_resume = self.mode == Mode::Run && self.args.position.is_none();
            return cannot_resume.then(|| AT_START.to_owned());
        };
        match progress.unfinished? {
            Unfinished::State => Some("the last state is incomplete".to_owned()),
            Unfinished::Changes(last) => {
                let is_kept = source.hub.catch_up_target(last) == Some(last.revision);
                (!is_kept).then(|| missing(source.kind.why_diverged))
            }
        }
    }

    /// Passes on the changes of one hub, until the user stops or the source must be opened again.
    async fn follow(&mut self, source: &Opened) -> Result<Break, Error> {
        let (first, mut gap) = (self.bookmark(), self.gap(source));
        let mut after = first.filter(|_| gap.is_none());
        if gap.is_none() && self.has_other_keys(source) {
            gap = Some("the source has other keys now".to_owned());
            // Only a state replaces the unread changes of the remaining keys.
            after = after.filter(|_| !self.args.state);
        }
        loop {
            if after.is_none() && self.args.state {
                let Some(state) = self.stop.or(source.mirror(&mut self.patience)).await else {
                    return Ok(Break::Stopped);
                };
                let Some(view) = state?.and_then(|mirror| mirror.view()) else {
                    return Ok(Break::Reopen);
                };
                let reason = gap.take().unwrap_or_else(|| AT_START.to_owned());
                self.record(source, view.bookmark(), Some(Unfinished::State))?;
                self.output
                    .borrow_mut()
                    .state(&reason, &view, source.has_rows)?;
                self.record(source, view.bookmark(), None)?;
                after = Some(view.bookmark());
            }
            let end = match watch(source, after, self.args.prev) {
                Ok(watcher) => {
                    // The watch exists, so a consumer that reads its data again now misses nothing.
                    if let Some(reason) = gap.take() {
                        self.output.borrow_mut().reset(&reason)?;
                        self.record(source, watcher.bookmark(), None)?;
                    }
                    self.receive(source, watcher, first).await?
                }
                Err(WatchError::Closed(_)) => Break::Reopen,
                Err(WatchError::Compacted { .. }) if self.can_request_again(source, first) => {
                    Break::Reopen
                }
                Err(WatchError::Compacted { .. }) => Break::Gap(missing(source.kind.why_removed)),
                Err(WatchError::OtherEpoch { .. } | WatchError::RolledBack { .. }) => {
                    Break::Gap(missing(source.kind.why_diverged))
                }
                Err(error) => return Err(error.to_string().into()),
            };
            let Break::Gap(reason) = end else {
                return Ok(end);
            };
            (after, gap) = (None, Some(reason));
        }
    }

    /// Passes on the changes of one watcher. The source was opened at the bookmark `first`.
    async fn receive(
        &mut self,
        source: &Opened,
        mut watcher: Watcher,
        first: Option<Bookmark>,
    ) -> Result<Break, Error> {
        self.advance(source, watcher.bookmark())?;
        match self.end {
            // Some sources report revisions without an event only while something waits for them.
            Some(end) => drop(tokio::spawn(source.hub.wait_for_async(end))),
            None => say(format_args!(
                "watching from revision {}",
                watcher.start_revision()
            )),
        }
        let (interval, mut advanced) = (self.end.map_or(QUIET, |_| POLL), Instant::now());
        while !self.has_ended(source, &watcher, advanced)? {
            let before = self.bookmark();
            let next = self.stop.or(timeout(interval, watcher.recv_batch_async()));
            match next.await {
                None => break,
                Some(Err(_quiet)) => {}
                Some(Ok(Ok(batch))) => {
                    if let Intake::Dropped(cause) = self.changes(source, &batch)? {
                        // The reset stays due if the source must be opened again first.
                        self.record(source, source.hub.bookmark(), Some(Unfinished::State))?;
                        return Ok(Break::Gap(missing(cause)));
                    }
                }
                Some(Ok(Err(RecvError::Lagged(lag)))) => {
                    if lag.reason == LagReason::Removed && self.can_request_again(source, first) {
                        return Ok(Break::Reopen);
                    }
                    let reason = match lag.reason {
                        LagReason::Removed | LagReason::Lost => missing(source.kind.why_removed),
                        other => missing(other),
                    };
                    if self.args.state {
                        return Ok(Break::Gap(reason));
                    }
                    self.output.borrow_mut().reset(&reason)?;
                }
                Some(Ok(Err(RecvError::Closed(EndReason::SourceReset)))) => {
                    return Ok(Break::Reopen);
                }
                Some(Ok(Err(ended))) => {
                    let error = source.source.status().error().map(ToString::to_string);
                    return Err(error.unwrap_or_else(|| ended.to_string()).into());
                }
            }
            self.advance(source, watcher.bookmark())?;
            if self.bookmark() != before {
                advanced = Instant::now();
            }
        }
        Ok(Break::Stopped)
    }

    /// Whether `--once` has passed on the backlog. The position last moved at the time `advanced`.
    fn has_ended(
        &self,
        source: &Opened,
        watcher: &Watcher,
        advanced: Instant,
    ) -> Result<bool, Error> {
        let Some(end) = self.end else {
            return Ok(false);
        };
        if self.bookmark().is_some_and(|it| it.revision >= end) {
            return Ok(true);
        }
        let is_idle = watcher.is_empty() && !watcher.is_behind() && source.hub.revision() < end;
        if !is_idle || advanced.elapsed() < QUIET {
            return Ok(false);
        }
        if let Some(error) = source.source.status().error() {
            return Err(format!("the backlog is incomplete: {error}").into());
        }
        // An old etcd does not report revisions that change only other keys.
        say(format_args!(
            "the source is silent before its revision {end}: if it has more changes, the next start prints them"
        ));
        Ok(true)
    }

    fn changes(&mut self, source: &Opened, batch: &Batch<'_>) -> Result<Intake, Error> {
        if let (Some(bookmark), Some(last)) = (self.bookmark(), batch.iter().last())
            && self.begun_after(last.revision() - 1).is_none()
        {
            let (epoch, revision) = (source.hub.epoch(), last.revision());
            let begun = Unfinished::Changes(Bookmark { epoch, revision });
            self.record(source, bookmark, Some(begun))?;
        }
        self.output.borrow_mut().changes(batch, source.has_rows)
    }

    /// Returns the unfinished changes if they reach beyond a revision.
    fn begun_after(&self, revision: Revision) -> Option<Unfinished> {
        let unfinished = self.progress.as_ref()?.unfinished;
        unfinished.filter(|it| matches!(it, Unfinished::Changes(last) if last.revision > revision))
    }

    /// Records that the output has everything up to the bookmark.
    fn advance(&mut self, source: &Opened, bookmark: Bookmark) -> Result<(), Error> {
        self.record(source, bookmark, self.begun_after(bookmark.revision))
    }

    fn record(
        &mut self,
        source: &Opened,
        bookmark: Bookmark,
        unfinished: Option<Unfinished>,
    ) -> Result<(), Error> {
        self.keys = Some(source.selector.clone());
        let progress = Progress {
            position: source.position(bookmark),
            unfinished,
        };
        // A new watcher alone is no progress: it may meet the same lag, and need the same state.
        if self.progress.replace(progress.clone()).as_ref() != Some(&progress) {
            self.patience = Patience::Full;
        }
        self.output.borrow_mut().record(progress, &source.selector)
    }
}

fn watch(
    source: &Opened,
    after: Option<Bookmark>,
    wants_prev: bool,
) -> Result<Watcher, WatchError> {
    let mut options = WatchOptions::new().prev_value(wants_prev);
    if let Some(bookmark) = after {
        options = options.after(bookmark);
    }
    if source.kind.is_remote {
        options = options.capacity(QUEUE_EVENTS).capacity_bytes(QUEUE_BYTES);
    }
    source.hub.watch_with(source.selector.clone(), options)
}

fn missing(cause: impl Display) -> String {
    format!("changes are missing, because {cause}")
}
