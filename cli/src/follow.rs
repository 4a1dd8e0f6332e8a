//! The loop of `tail` and `run`: it follows a source through restores and gaps, and feeds an [`Output`].
//!
//! ```text
//!   plan       the flags, resolved
//!   machine    decides each step, which this file takes
//!   position   stores how far the lines have taken effect
//!   lines      their text
//!   slot       the connections to a slot of PostgreSQL, which needs no machine and no position
//!   progress   reports its loads
//! ```

mod lines;
mod machine;
mod plan;
mod position;
mod progress;
mod slot;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use kvwatch::mirror::View;
use kvwatch::source::{Source, Status};
use kvwatch::{Batch, Bookmark, RecvError, Revision, WatchOptions, Watcher};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

pub(crate) use self::lines::Lines;
pub(crate) use self::machine::{AT_START, UNFINISHED};
use self::machine::{End, Hub, Machine, Mark, Step};
pub(crate) use self::plan::Plan;
use self::position::{Checkpoint, Progress};
pub(crate) use self::position::{Effect, Handled, Keeper, Midway, Repeat, Search};
pub(crate) use self::progress::LoadReporter;
pub(crate) use self::slot::SlotSource;
use crate::args;
use crate::error::Error;
use crate::os::stop::Stop;
use crate::os::systemd;
use crate::source::{self, Handle, Origin, Start};
use crate::terminal::{notify, say};

/// While only other keys change, the position is stored this often. It would otherwise drop out of the log.
const QUIET: Duration = Duration::from_secs(5);

/// How often `--once` checks whether the backlog has ended. Its last revision may have no event for these keys.
const POLL: Duration = Duration::from_millis(20);

/// The limits of the watcher's queue for a remote source, which sends a backlog in one burst. What exceeds the queue
/// and the history must be requested again, so each request should fill a large queue.
const QUEUE_EVENTS: usize = 1 << 16;
const QUEUE_BYTES: usize = 32 << 20;

/// The consumer of the lines. The follower never waits between lines and its report of the checkpoint that covers them.
pub(crate) trait Output {
    /// Whether it has lines that have not taken effect.
    fn has_waiting(&self) -> bool;

    /// Returns a pause for as long as the follower must wait for the reader of the lines.
    fn reader_pause(&mut self) -> Result<Option<Duration>, Error> {
        Ok(None)
    }

    /// Notes that the follower is past its start, and watches for changes.
    fn note_watch(&mut self, _: &Source, _: &Origin) {}

    fn reset(&mut self, reason: &str, gap: Gap) -> Result<(), Error>;

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error>;

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error>;
}

/// Where the cause of a reset lies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gap {
    /// Among the changes of one hub. A replay from an earlier position delivers them, or meets the gap again.
    InHistory,
    /// Before a hub that does not continue the earlier lines, as after a restore. A replay may not notice that.
    BeforeHub,
}

/// What an output did with changes.
pub(crate) enum Intake {
    Accepted,
    /// It has dropped these and earlier lines for this cause, and needs a reset.
    Dropped(&'static str),
}

struct Follower<'a> {
    plan: &'a Plan,
    output: &'a RefCell<dyn Output + 'a>,
    keeper: &'a RefCell<Keeper>,
    machine: Machine,
    handle: Handle,
    /// The time at which the position last moved, or its watcher was opened.
    advanced: Instant,
    /// The last time at which the source was receiving a backlog that is worth waiting for.
    was_behind: Instant,
}

/// Follows the source until the user stops it. Neither the output nor the keeper is borrowed while this waits.
pub(crate) async fn follow(
    plan: &Plan,
    output: &RefCell<dyn Output + '_>,
    keeper: &RefCell<Keeper>,
    stop: Stop,
) -> Result<(), Error> {
    let progress = keeper.borrow().progress().cloned();
    let mark = progress.as_ref().map(|progress| Mark {
        bookmark: progress.position.bookmark,
        unfinished: progress.unfinished,
    });
    let mut start = plan.start(progress.map(|progress| progress.position));
    let following = async {
        let present = find_present(plan, &start).await?;
        start.wants_barrier &= present.is_none();
        let (handle, driver) = source::open(&plan.keys, start).await?;
        if present.is_none() {
            require_live(plan, &handle).await?;
        }
        let present = present.unwrap_or_else(|| handle.source.hub().revision());
        let follower = Follower {
            plan,
            output,
            keeper,
            machine: Machine::new(plan.policy, mark, plan.position.clone(), present),
            handle,
            advanced: Instant::now(),
            was_behind: Instant::now(),
        };
        driver.run(follower.run()).await?
    };
    stop.or(following).await.unwrap_or(Ok(()))
}

/// Returns the revision at which `--once` ends, if the source starts in the past. A database starts at the present.
async fn find_present(plan: &Plan, start: &Start) -> Result<Option<Revision>, Error> {
    let is_url = plan.keys.source.to_string_lossy().contains("://");
    let is_remote = is_url && args::connection(&plan.keys.source).is_none();
    if !is_remote || !plan.policy.is_once() || start.after.is_none() {
        return Ok(None);
    }
    let without_position = Start {
        after: None,
        ..*start
    };
    let (present, _driver) = source::open(&plan.keys, without_position).await?;
    require_live(plan, &present).await?;
    Ok(Some(present.source.hub().revision()))
}

/// Waits briefly for a live source, because the success of `--once` says that the output has caught up.
///
/// `tail` reads a database itself, and also prints the backlog of a stale one, as after the drop of a table.
async fn require_live(plan: &Plan, handle: &Handle) -> Result<(), Error> {
    let is_needed = match plan.policy.end {
        End::Never => false,
        End::Backlog => handle.origin().kind.is_remote,
        End::CaughtUp => true,
    };
    if !is_needed {
        return Ok(());
    }
    let status = handle.origin().wait_until_live(QUIET).await;
    if status.is_live() {
        return Ok(());
    }
    Err(format!("the command cannot catch up, because the source is {status}").into())
}

impl Follower<'_> {
    async fn run(mut self) -> Result<(), Error> {
        let mut origin = self.handle.origin();
        self.check_start(&origin)?;
        let mut watcher = None;
        let mut step = self.enter(&origin);
        loop {
            step = match step {
                Step::CheckState(reason) => {
                    self.check_state(&origin, reason, watcher.is_some()).await
                }
                Step::PassState(reason) => {
                    watcher = None;
                    self.pass_state(&origin, &reason).await?
                }
                Step::Watch { after, reset } => match self.watch(&origin, after) {
                    Ok(opened) => {
                        let gap = match watcher {
                            Some(_) => Gap::InHistory,
                            None => Gap::BeforeHub,
                        };
                        self.begin(&origin, watcher.insert(opened), reset, gap)?
                    }
                    Err(refused) => refused,
                },
                Step::PassReset(reason) => {
                    self.output.borrow_mut().reset(&reason, Gap::InHistory)?;
                    Step::Receive
                }
                Step::Receive => {
                    let watcher = watcher.as_mut().expect("a watch precedes each receive");
                    self.receive(&origin, watcher).await?
                }
                Step::NextHub => {
                    watcher = None;
                    let progress = self.keeper.borrow().progress().cloned();
                    self.handle
                        .resume(progress.map(|progress| progress.position))
                        .await;
                    origin = self.handle.origin();
                    self.enter(&origin)
                }
                Step::Done => return Ok(()),
                Step::GiveUp(warning) => {
                    say(warning);
                    return Ok(());
                }
                Step::Fail(reason) => return Err(reason.into()),
            };
        }
    }

    fn check_start(&self, origin: &Origin) -> Result<(), Error> {
        if let Some((cause, remedy)) = origin.kind.why_no_resume.zip(self.plan.remedy_for_resets) {
            say(format_args!(
                "warning: {cause}, so each later start with --position gives a reset and no rows: {remedy}"
            ));
        }
        // Keys that the source adds later, as after a restore, give a reset.
        if self.plan.adapts_to_keys {
            return Ok(());
        }
        self.keeper.borrow().check_keys(&origin.selector)
    }

    fn enter(&mut self, origin: &Origin) -> Step {
        // Without flags, the source chooses the keys each time that it is opened.
        let may_differ = self.plan.keys.are_all() || self.plan.adapts_to_keys;
        let is_undone = |last: Bookmark| origin.hub.catch_up_target(last) != Some(last.revision);
        // Every other source may have had changes before its hub began, whatever its revision is.
        let is_log = !origin.kind.is_remote && origin.kind.why_no_resume.is_none();
        let present = origin.hub.bookmark();
        self.machine.enter(Hub {
            is_remote: origin.kind.is_remote,
            why_removed: origin.kind.why_removed,
            why_diverged: origin.kind.why_diverged,
            has_other_keys: self
                .keeper
                .borrow()
                .has_other_keys(&origin.selector, may_differ),
            lacks_begun: self.machine.begun().is_some_and(is_undone),
            unused_log: (is_log && present.revision == 0).then_some(present),
        })
    }

    async fn check_state(&mut self, origin: &Origin, reason: String, has_watcher: bool) -> Step {
        if has_state(origin) {
            return Step::PassState(reason);
        }
        let Err(error) = origin.state(Error::is_lock).await else {
            return Step::PassState(reason);
        };
        if !self.machine.has_postponed() {
            say(format_args!(
                "changes may be missing, and their reset follows when the state can be read: {error}"
            ));
        }
        self.machine.postpone(reason, has_watcher)
    }

    async fn pass_state(&mut self, origin: &Origin, reason: &str) -> Result<Step, Error> {
        // The driver handles a refused read, and ends the hub.
        let transient: fn(&Error) -> bool = if self.plan.policy.is_once() {
            Error::is_lock
        } else {
            |_| true
        };
        let Some(view) = origin.state(transient).await? else {
            return Ok(Step::NextHub);
        };
        let begun = self.machine.begin_state(view.bookmark());
        self.record(origin, begun)?;
        self.output.borrow_mut().state(reason, &view, origin)?;
        let (passed, next) = self.machine.passed_state(view.bookmark());
        self.record(origin, passed)?;
        Ok(next)
    }

    /// The error is the step after a refusal.
    fn watch(&self, origin: &Origin, after: Option<Bookmark>) -> Result<Watcher, Step> {
        let mut options = WatchOptions::new().prev_value(self.plan.wants_prev);
        if let Some(bookmark) = after {
            options = options.after(bookmark);
        }
        if origin.kind.is_remote {
            origin.stop_mirror();
            options = options.capacity(QUEUE_EVENTS).capacity_bytes(QUEUE_BYTES);
        }
        let watcher = origin.hub.watch_with(origin.selector.clone(), options);
        watcher.map_err(|error| self.machine.refused(&error))
    }

    /// Starts with a new watcher.
    fn begin(
        &mut self,
        origin: &Origin,
        watcher: &Watcher,
        reset: Option<String>,
        gap: Gap,
    ) -> Result<Step, Error> {
        let mark = match reset {
            Some(reason) => {
                self.output.borrow_mut().reset(&reason, gap)?;
                self.machine.passed_reset(watcher.bookmark())
            }
            None => self.machine.advance(watcher.bookmark()),
        };
        self.record(origin, mark)?;
        if let Some(goal) = self.machine.goal() {
            // Some sources report revisions without an event only while something waits for them.
            tokio::spawn(origin.hub.wait_for_async(goal));
        } else if !self.plan.policy.is_once() {
            notify(format_args!(
                "watching from revision {}",
                watcher.start_revision()
            ));
        }
        self.output
            .borrow_mut()
            .note_watch(&self.handle.source, origin);
        systemd::notify_ready();
        self.advanced = Instant::now();
        Ok(Step::Receive)
    }

    /// Records the watcher's position, and passes on its next changes.
    async fn receive(&mut self, origin: &Origin, watcher: &mut Watcher) -> Result<Step, Error> {
        if self.machine.bookmark() != Some(watcher.bookmark()) {
            self.advanced = Instant::now();
        }
        let mark = self.machine.advance(watcher.bookmark());
        self.record_once_read(origin, mark).await?;
        if let Some(step) = self
            .machine
            .pending(self.machine.has_postponed() && has_state(origin))
        {
            return Ok(step);
        }
        let status = self.handle.source.status();
        if self.is_silent(origin, &status) && watcher.is_empty() && !watcher.is_behind() {
            match self.machine.silent(origin.hub.revision(), status.error()) {
                Step::Receive => {}
                other => return Ok(other),
            }
        }
        // A backlog that never runs dry must not starve the source's driver, or the request to stop.
        yield_now().await;
        let interval = if self.plan.policy.is_once() {
            POLL
        } else {
            QUIET
        };
        Ok(match timeout(interval, watcher.recv_batch_async()).await {
            Err(_quiet) => Step::Receive,
            Ok(Ok(batch)) => self.pass_changes(origin, &batch)?,
            Ok(Err(RecvError::Lagged(lag))) => self.machine.lagged(lag.reason),
            Ok(Err(RecvError::Closed(_))) => Step::NextHub,
        })
    }

    /// Records a mark at once, and again until the output's reader has taken its lines, so that the keeper stores it.
    async fn record_once_read(&mut self, origin: &Origin, mark: Mark) -> Result<(), Error> {
        loop {
            let pause = self.output.borrow_mut().reader_pause()?;
            self.record(origin, mark)?;
            let Some(pause) = pause else {
                return Ok(());
            };
            sleep(pause).await;
            // A slow reader is no silence of the source.
            self.advanced = Instant::now();
        }
    }

    /// Whether the position has rested for [`QUIET`], and no backlog is on its way.
    fn is_silent(&mut self, origin: &Origin, status: &Status) -> bool {
        // On a slow link, one message of the backlog can take longer than `QUIET`.
        if origin.kind.waits_while_behind && status.is_behind() {
            self.was_behind = Instant::now();
            return false;
        }
        // A failure gets no more time, or a link that breaks within each message would be tried for ever.
        let has_failed = status.error().is_some();
        self.advanced.elapsed() >= QUIET && (has_failed || self.was_behind.elapsed() >= QUIET)
    }

    fn pass_changes(&mut self, origin: &Origin, batch: &Batch<'_>) -> Result<Step, Error> {
        let last = batch.iter().last().map(|event| Bookmark {
            epoch: origin.hub.epoch(),
            revision: event.revision(),
        });
        if let Some(begun) = last.and_then(|last| self.machine.begin_changes(last)) {
            self.record(origin, begun)?;
        }
        let intake = self.output.borrow_mut().changes(batch, origin)?;
        let Intake::Dropped(cause) = intake else {
            return Ok(Step::Receive);
        };
        let (mark, next) = self.machine.dropped(cause, origin.hub.bookmark());
        self.record(origin, mark)?;
        Ok(next)
    }

    fn record(
        &self,
        origin: &Origin,
        Mark {
            bookmark,
            unfinished,
        }: Mark,
    ) -> Result<(), Error> {
        let position = origin.position(bookmark);
        let checkpoint = Checkpoint {
            progress: Progress {
                position,
                unfinished,
            },
            keys: origin.selector.clone(),
        };
        let has_waiting = self.output.borrow().has_waiting();
        self.keeper.borrow_mut().receive(checkpoint, has_waiting)
    }
}

fn has_state(origin: &Origin) -> bool {
    origin
        .mirror()
        .is_some_and(|mirror| mirror.view().is_some())
}
