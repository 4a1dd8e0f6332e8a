//! The loop of `tail` and `run`: it follows a source through restores and gaps, and feeds an [`Output`].

mod lines;
mod position;

use std::cell::RefCell;
use std::fmt::Display;
use std::time::{Duration, Instant};

use kvwatch::mirror::View;
use kvwatch::{
    Batch, Bookmark, LagReason, RecvError, Revision, Selector, WatchError, WatchOptions, Watcher,
};
use tokio::task::yield_now;
use tokio::time::timeout;

pub(crate) use self::lines::Lines;
pub(crate) use self::position::{PositionFile, Progress, Unfinished};
use crate::args;
use crate::database::migrating;
use crate::error::Error;
use crate::os::stop::Stop;
use crate::os::systemd;
use crate::source::{self, Consumer, DuringMigration, Handle, Origin, Start};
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

    /// Whether a state also brings the consumer from one choice of keys to any other.
    fn adapts_to_keys(&self) -> bool {
        false
    }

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
    /// Starts as `Run`, and ends as `Once`.
    RunOnce,
}

impl Mode {
    fn is_once(self) -> bool {
        matches!(self, Self::Once | Self::RunOnce)
    }

    fn is_run(self) -> bool {
        matches!(self, Self::Run | Self::RunOnce)
    }
}

/// Why the follower leaves a watcher.
enum Break {
    /// `--once` has passed on its backlog.
    Done,
    /// Changes are missing, and the output starts anew. It has this reason.
    Gap(String),
    /// The hub has ended, or has dropped changes that its source still has.
    NextHub,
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
    /// The reason for a state that is due, but cannot be read yet.
    postponed_state: Option<String>,
    handle: Handle,
}

/// Follows the source until the user stops it. The output is never borrowed while this waits.
pub(crate) async fn follow(
    args: &args::Follow,
    mode: Mode,
    output: &RefCell<dyn Output>,
    stop: Stop,
) -> Result<(), Error> {
    let progress = (output.borrow().file()).and_then(|it| it.progress().cloned());
    let start = Start {
        consumer: if mode.is_once() {
            Consumer::Once
        } else {
            Consumer::Follower
        },
        after: progress.clone().map(|it| it.position),
        is_durable: args.position.is_some() && !mode.is_run(),
        wants_prev: args.prev,
        wants_state: args.state && progress.is_none(),
        during_migration: during_migration(args, mode),
    };
    let following = async {
        let present = find_present(&args.keys, &start, mode).await?;
        let (handle, driver) = source::open(&args.keys, start).await?;
        if present.is_none() {
            require_live(&handle, mode).await?;
        }
        let end = match progress {
            _ if !mode.is_once() => None,
            Some(_) => present.or(Some(handle.source.hub().revision())),
            None => Some(0),
        };
        let follower = Follower {
            args,
            mode,
            output,
            progress,
            keys: None,
            end,
            postponed_state: None,
            handle,
        };
        driver.run(follower.run()).await?
    };
    stop.or(following).await.unwrap_or(Ok(()))
}

fn during_migration(args: &args::Follow, mode: Mode) -> DuringMigration {
    let reads_state = args.state || args.keys.are_derived();
    // The migration waits for its own step. A follower that it starts in the background can wait for the migration.
    let is_awaited = mode.is_once() && migrating::is_step_of(&args.keys.source);
    if reads_state && !is_awaited {
        DuringMigration::Wait
    } else {
        DuringMigration::Open
    }
}

/// Returns the revision at which `--once` ends, if the source starts in the past. A database starts at the present.
async fn find_present(
    keys: &args::Keys,
    start: &Start,
    mode: Mode,
) -> Result<Option<Revision>, Error> {
    let is_url = keys.source.to_string_lossy().contains("://");
    let is_remote = is_url && args::connection(&keys.source).is_none();
    if !is_remote || start.consumer != Consumer::Once || start.after.is_none() {
        return Ok(None);
    }
    let without_position = Start {
        after: None,
        ..*start
    };
    let (present, _driver) = source::open(keys, without_position).await?;
    require_live(&present, mode).await?;
    Ok(Some(present.source.hub().revision()))
}

/// Waits briefly for a live source, because the success of `run --once` says that the command has caught up.
async fn require_live(handle: &Handle, mode: Mode) -> Result<(), Error> {
    if mode != Mode::RunOnce {
        return Ok(());
    }
    let status = handle.origin().wait_until_live(QUIET).await;
    if status.is_live() {
        return Ok(());
    }
    Err(format!("the command cannot catch up, because the source is {status}").into())
}

impl Follower<'_> {
    /// Passes on the changes of one hub after the other.
    async fn run(mut self) -> Result<(), Error> {
        // Keys that the source adds later, as after a restore, give a reset.
        if let Some(file) = self.output.borrow().file()
            && !self.output.borrow().adapts_to_keys()
        {
            file.check_keys(&self.handle.origin().selector)?;
        }
        loop {
            let origin = self.handle.origin();
            if let Break::Done = self.follow(&origin).await? {
                return Ok(());
            }
            let position = self.progress.clone().map(|it| it.position);
            self.handle.resume(position).await;
        }
    }

    fn bookmark(&self) -> Option<Bookmark> {
        Some(self.progress.as_ref()?.position.bookmark)
    }

    /// Whether the source has chosen other keys than those of the earlier lines.
    fn has_other_keys(&self, origin: &Origin) -> bool {
        match (&self.keys, self.output.borrow().file()) {
            (Some(keys), _) => *keys != origin.selector,
            (None, Some(file)) => {
                let may_differ = self.args.keys.are_all() || self.output.borrow().adapts_to_keys();
                may_differ && file.has_other_keys(&origin.selector)
            }
            (None, None) => false,
        }
    }

    /// Whether a source that was opened at `first` may still have the changes that its hub has dropped.
    /// Each new attempt must make progress.
    fn can_request_again(&self, origin: &Origin, first: Option<Bookmark>) -> bool {
        origin.kind.is_remote && self.bookmark() != first
    }

    /// Returns why the changes after the position would not continue the output.
    fn gap(&self, origin: &Origin) -> Option<String> {
        let Some(progress) = &self.progress else {
            let cannot_resume = self.mode.is_run() && self.args.position.is_none();
            return cannot_resume.then(|| AT_START.to_owned());
        };
        match progress.unfinished? {
            Unfinished::State => Some("the last state is incomplete".to_owned()),
            Unfinished::Changes(last) => {
                let is_kept = origin.hub.catch_up_target(last) == Some(last.revision);
                (!is_kept).then(|| missing(origin.kind.why_diverged))
            }
        }
    }

    /// Passes on the changes of one hub, until `--once` is done or the next hub is needed.
    async fn follow(&mut self, origin: &Origin) -> Result<Break, Error> {
        let first = self.bookmark();
        let mut gap = self.gap(origin);
        let mut after = first.filter(|_| gap.is_none());
        if self.owes_state() && self.must_postpone_state(origin).await {
            self.postponed_state = gap.take();
            after = first;
        } else if gap.is_none() && self.has_other_keys(origin) {
            gap = Some("the source has other keys now".to_owned());
            // Only a state replaces the unread changes of the remaining keys.
            after = after.filter(|_| !self.args.state);
        }
        // The driver handles a refused read, and ends the hub.
        let transient: fn(&Error) -> bool = match self.mode {
            Mode::Once | Mode::RunOnce => Error::is_lock,
            Mode::Tail | Mode::Run => |_| true,
        };
        loop {
            if after.is_none() && self.args.state {
                let Some(view) = origin.state(transient).await? else {
                    return Ok(Break::NextHub);
                };
                self.postponed_state = None;
                let reason = gap.take().unwrap_or_else(|| AT_START.to_owned());
                self.record(origin, view.bookmark(), Some(Unfinished::State))?;
                self.output
                    .borrow_mut()
                    .state(&reason, &view, origin.has_rows)?;
                self.record(origin, view.bookmark(), None)?;
                after = Some(view.bookmark());
            }
            if origin.kind.is_remote {
                origin.stop_mirror();
            }
            let end = match watch(origin, after, self.args.prev) {
                Ok(watcher) => {
                    // The watch exists, so a consumer that reads its data again now misses nothing.
                    if let Some(reason) = gap.take() {
                        self.output.borrow_mut().reset(&reason)?;
                        self.record(origin, watcher.bookmark(), None)?;
                    }
                    self.receive(origin, watcher, first).await?
                }
                Err(WatchError::Closed(_)) => Break::NextHub,
                Err(WatchError::Compacted { .. }) if self.can_request_again(origin, first) => {
                    Break::NextHub
                }
                Err(WatchError::Compacted { .. }) => Break::Gap(missing(origin.kind.why_removed)),
                Err(WatchError::OtherEpoch { .. } | WatchError::RolledBack { .. }) => {
                    Break::Gap(missing(origin.kind.why_diverged))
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
        origin: &Origin,
        mut watcher: Watcher,
        first: Option<Bookmark>,
    ) -> Result<Break, Error> {
        self.advance(origin, watcher.bookmark())?;
        match self.end {
            // Some sources report revisions without an event only while something waits for them.
            Some(end) => drop(tokio::spawn(origin.hub.wait_for_async(end))),
            None => say(format_args!(
                "watching from revision {}",
                watcher.start_revision()
            )),
        }
        systemd::notify_ready();
        let (interval, mut advanced) = (self.end.map_or(QUIET, |_| POLL), Instant::now());
        loop {
            if let Some(end) = self.check_end(origin, &watcher, advanced)? {
                return Ok(end);
            }
            if let Some(reason) = &self.postponed_state
                && has_state(origin)
            {
                return Ok(Break::Gap(reason.clone()));
            }
            let before = self.bookmark();
            // A backlog that never runs dry must not starve the source's driver, or the request to stop.
            yield_now().await;
            match timeout(interval, watcher.recv_batch_async()).await {
                Err(_quiet) => {}
                Ok(Ok(batch)) => {
                    if let Intake::Dropped(cause) = self.changes(origin, &batch)? {
                        // The reset stays due if the source must be opened again first.
                        self.record(origin, origin.hub.bookmark(), Some(Unfinished::State))?;
                        return Ok(Break::Gap(missing(cause)));
                    }
                }
                Ok(Err(RecvError::Lagged(lag))) => {
                    if lag.reason == LagReason::Removed && self.can_request_again(origin, first) {
                        return Ok(Break::NextHub);
                    }
                    let reason = match lag.reason {
                        LagReason::Removed | LagReason::Lost => missing(origin.kind.why_removed),
                        other => missing(other),
                    };
                    if !self.args.state {
                        self.output.borrow_mut().reset(&reason)?;
                    } else if self.must_postpone_state(origin).await {
                        self.postponed_state = Some(reason);
                    } else {
                        return Ok(Break::Gap(reason));
                    }
                }
                Ok(Err(RecvError::Closed(_))) => return Ok(Break::NextHub),
            }
            self.advance(origin, watcher.bookmark())?;
            if self.bookmark() != before {
                advanced = Instant::now();
            }
        }
    }

    /// Whether a state was postponed or cut short, perhaps by an earlier process.
    fn owes_state(&self) -> bool {
        let unfinished = self
            .progress
            .as_ref()
            .and_then(|progress| progress.unfinished);
        self.args.state && unfinished == Some(Unfinished::State)
    }

    /// Whether a state that is due cannot be read, while changes still arrive.
    ///
    /// A follower that has resumed lacks the last rows of a dropped table. A state without them would erase them for the
    /// consumer, and a wait would hold up the other tables.
    async fn must_postpone_state(&self, origin: &Origin) -> bool {
        if self.mode.is_once() || origin.kind.is_remote || has_state(origin) {
            return false;
        }
        let Err(error) = origin.state(Error::is_lock).await else {
            return false;
        };
        if self.postponed_state.is_none() {
            say(format_args!(
                "changes may be missing, and their reset follows when the state can be read: {error}"
            ));
        }
        true
    }

    /// Whether `--once` must leave its watcher. The position last moved at the time `advanced`.
    fn check_end(
        &mut self,
        origin: &Origin,
        watcher: &Watcher,
        advanced: Instant,
    ) -> Result<Option<Break>, Error> {
        let Some(end) = self.end else {
            return Ok(None);
        };
        if self
            .bookmark()
            .is_some_and(|bookmark| bookmark.revision >= end)
        {
            return Ok(Some(Break::Done));
        }
        let is_idle = watcher.is_empty() && !watcher.is_behind() && origin.hub.revision() < end;
        if !is_idle || advanced.elapsed() < QUIET {
            return Ok(None);
        }
        if let Some(error) = self.handle.source.status().error() {
            return Err(format!("the backlog is incomplete: {error}").into());
        }
        // An old etcd does not report revisions that change only other keys. A stalled link looks the same.
        let silence = format!("the source is silent before its revision {end}");
        if self.mode == Mode::RunOnce {
            self.end = Some(0);
            return Ok(Some(Break::Gap(format!(
                "changes may be missing, because {silence}"
            ))));
        }
        say(format_args!(
            "{silence}: if it has more changes, the next start prints them"
        ));
        Ok(Some(Break::Done))
    }

    fn changes(&mut self, origin: &Origin, batch: &Batch<'_>) -> Result<Intake, Error> {
        if let (Some(bookmark), Some(last)) = (self.bookmark(), batch.iter().last())
            && self.begun_after(last.revision() - 1).is_none()
        {
            let (epoch, revision) = (origin.hub.epoch(), last.revision());
            let begun = Unfinished::Changes(Bookmark { epoch, revision });
            self.record(origin, bookmark, Some(begun))?;
        }
        self.output.borrow_mut().changes(batch, origin.has_rows)
    }

    /// Returns the unfinished changes if they reach beyond a revision.
    fn begun_after(&self, revision: Revision) -> Option<Unfinished> {
        let unfinished = self.progress.as_ref()?.unfinished;
        unfinished.filter(|it| matches!(it, Unfinished::Changes(last) if last.revision > revision))
    }

    /// Records that the output has everything up to the bookmark.
    fn advance(&mut self, origin: &Origin, bookmark: Bookmark) -> Result<(), Error> {
        self.record(origin, bookmark, self.begun_after(bookmark.revision))
    }

    fn record(
        &mut self,
        origin: &Origin,
        bookmark: Bookmark,
        unfinished: Option<Unfinished>,
    ) -> Result<(), Error> {
        self.keys = Some(origin.selector.clone());
        let postponed = self.postponed_state.as_ref().map(|_| Unfinished::State);
        let progress = Progress {
            position: origin.position(bookmark),
            unfinished: postponed.or(unfinished),
        };
        self.progress = Some(progress.clone());
        self.output.borrow_mut().record(progress, &origin.selector)
    }
}

fn watch(
    origin: &Origin,
    after: Option<Bookmark>,
    wants_prev: bool,
) -> Result<Watcher, WatchError> {
    let mut options = WatchOptions::new().prev_value(wants_prev);
    if let Some(bookmark) = after {
        options = options.after(bookmark);
    }
    if origin.kind.is_remote {
        options = options.capacity(QUEUE_EVENTS).capacity_bytes(QUEUE_BYTES);
    }
    origin.hub.watch_with(origin.selector.clone(), options)
}

fn has_state(origin: &Origin) -> bool {
    origin
        .mirror()
        .is_some_and(|mirror| mirror.view().is_some())
}

fn missing(cause: impl Display) -> String {
    format!("changes are missing, because {cause}")
}
