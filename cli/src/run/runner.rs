//! The loop of each mode: it waits for work, runs the command as the [`Planner`] says, and applies its decision.

use std::cell::RefCell;
use std::future::ready;
use std::mem;
use std::time::Instant;

use super::dead_letters::DeadLetters;
use super::input::Input;
use super::launcher::{End, Launcher};
use super::notice;
use super::planner::{Decision, Effect, Mode, Pause, Planner, Verdict};
use super::probe::Probe;
use super::supervisor::{Failure, Outcome};
use super::system::Job;
use super::work::{Feed, Portion, Rest, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Keeper, Midway, Repeat};
use crate::terminal::say;

const REPEAT_ADVICE: &str = "the next start repeats this transaction from its first row, because of --commits or --state. \
    If a rate limit ends each start within it, leave out --once";

const LEFT_UNREAD_INPUT: &str = "the command has exited, but a detached job still has its unread input open. \
    The lines do not count as handled, and the next start repeats them. If the job needs them, use `setsid --wait`, and \
    let the script wait for it. Otherwise begin the script with `exec < /dev/null`";

pub(super) struct Runner<'a, F> {
    args: &'a Run,
    feed: F,
    keeper: &'a RefCell<Keeper>,
    launcher: Launcher<'a>,
    planner: Planner,
    probe: &'a Probe,
    dead_letters: Option<DeadLetters>,
}

impl<'a, F: Feed> Runner<'a, F> {
    /// The first run gets up to `limit` rows.
    pub(super) fn new(
        args: &'a Run,
        mode: Mode,
        feed: F,
        keeper: &'a RefCell<Keeper>,
        launcher: Launcher<'a>,
        probe: &'a Probe,
        limit: usize,
    ) -> Result<Self, Error> {
        let dead_letters = DeadLetters::open(args)?;
        let mode = mode.with_flags(args.max_rows.map(usize::from), dead_letters.is_some());
        let mut planner = Planner::new(mode, limit);
        if let Some(search) = keeper.borrow().midway().search {
            planner.resume_search(search);
        }
        Ok(Self {
            args,
            feed,
            keeper,
            launcher,
            planner,
            probe,
            dead_letters,
        })
    }

    /// Runs the command whenever it is due, until a signal arrives, the follower fails, or `--once` ends.
    pub(super) async fn run(mut self) -> Result<End, WorkError> {
        if let Outcome::Stopped = self.launcher.finish_earlier_run().await? {
            return Ok(End::Stopped);
        }
        while let Some(has_work) = self.launcher.idle(self.feed.wait()).await {
            if !has_work? {
                self.keeper.borrow_mut().end_midway()?;
                return Ok(End::CaughtUp);
            }
            // A signal may have arrived while the feed was busy.
            if self.launcher.idle(ready(())).await.is_none() {
                break;
            }
            let stop = self.launcher.stop.clone();
            let _held = stop.hold().await;
            let end = match self.attempt().await {
                // A full disk before or after the command counts as its failure.
                Err(WorkError::Other(Error::Unavailable(reason))) => {
                    self.fail(Failure::new(reason), Pause::Longer)
                }
                end => end?,
            };
            if let Some(end) = end {
                return Ok(end);
            }
        }
        Ok(End::Stopped)
    }

    async fn attempt(&mut self) -> Result<Option<End>, WorkError> {
        let received = self.keeper.borrow().received();
        let mut portion = self.begin()?;
        let started = Instant::now();
        let outcome = match self.start_command(&mut portion) {
            Ok(Some((job, input))) => Some(self.launcher.supervise(job, input).await),
            Ok(None) => None,
            Err(error) => {
                self.conclude(&mut portion, Verdict::Abandoned)?;
                return Err(error.into());
            }
        };
        let is_slow = self
            .args
            .timeout
            .is_some_and(|limit| started.elapsed() > limit / 2);
        let verdict = match &outcome {
            None => Verdict::Empty,
            Some(Outcome::Succeeded) => Verdict::Succeeded { is_slow },
            Some(Outcome::Failed(failure)) => Verdict::Failed(failure.cause),
            Some(Outcome::Stopped | Outcome::LeftUnreadInput) => Verdict::Abandoned,
        };
        let (decision, rest) = self.conclude(&mut portion, verdict)?;
        if let Some(Outcome::LeftUnreadInput) = outcome {
            return Err(Error::from(LEFT_UNREAD_INPUT).into());
        }
        if !decision.effect.is_success() {
            let Some(Outcome::Failed(mut failure)) = outcome else {
                return Ok(Some(End::Stopped));
            };
            for notice in decision.notices {
                notice::report(
                    notice,
                    &portion.first_line,
                    portion.extent.rows,
                    &mut failure.reason,
                );
            }
            return Ok(self.fail(failure, decision.pause));
        }
        let mut keeper = self.keeper.borrow_mut();
        match rest {
            Rest::Nothing => {
                keeper.note_midway(Midway::default());
                received.map_or(Ok(()), |received| keeper.confirm(received))?;
            }
            Rest::Remainder(passed) => {
                self.feed.work().schedule().note_remainder();
                keeper.note_midway(self.midway());
                match passed {
                    Some(revision) => keeper.confirm_up_to(revision)?,
                    None => keeper.confirm_part()?,
                }
            }
        }
        self.feed.work().schedule().note_success();
        Ok(None)
    }

    fn begin(&mut self) -> Result<Portion, WorkError> {
        let mut work = self.feed.work();
        work.schedule().note_start();
        let is_replaced = work.take_replaced();
        if is_replaced {
            self.planner.forget_lines();
        }
        work.prepare()?;
        self.probe.note_start(work.rows(), is_replaced);
        let run = self.planner.plan(work.waiting());
        work.begin(run, self.keeper.borrow().stamp())
    }

    /// Starts the command, unless the portion has no lines.
    fn start_command(&mut self, portion: &mut Portion) -> Result<Option<(Job, Input)>, Error> {
        if portion.first_line.is_empty() {
            return Ok(None);
        }
        let mut keeper = self.keeper.borrow_mut();
        keeper.note_midway(self.midway());
        keeper.begin_run(mem::replace(&mut portion.repeat, Repeat::Nothing))?;
        let composed = mem::take(&mut portion.composed);
        let started = self.launcher.start(&self.feed.work().content(&composed));
        started.map(Some).map_err(Error::Unavailable)
    }

    /// A dead letter is synced first, and then the ledger. The caller stores the position last.
    fn conclude(
        &mut self,
        portion: &mut Portion,
        verdict: Verdict,
    ) -> Result<(Decision, Rest), WorkError> {
        let mut work = self.feed.work();
        if work.take_replaced() {
            self.planner.forget_lines();
            portion.extent.is_outdated = true;
        }
        // A decision that a full disk prevents must not count.
        let mut planner = self.planner.clone();
        let decision = planner.decide(portion.extent, verdict, work.waiting());
        if let (Effect::SetAside, Some(file)) = (decision.effect, &mut self.dead_letters) {
            file.append(&portion.first_line)?;
        }
        let rest = work.finish(portion, decision.effect, planner.limit())?;
        self.planner = planner;
        self.probe
            .note_run(portion.extent, decision.effect, work.rows());
        Ok((decision, rest))
    }

    fn midway(&mut self) -> Midway {
        Midway {
            search: self.planner.current_search(),
            ..self.feed.work().midway()
        }
    }

    fn warn_of_repeated_parts(&mut self) {
        let is_within_transaction = self.feed.work().midway().handled.is_some();
        let keeper = self.keeper.borrow();
        if is_within_transaction && keeper.has_position() && keeper.midway().handled.is_none() {
            say(REPEAT_ADVICE);
        }
    }

    fn fail(&mut self, failure: Failure, pause: Pause) -> Option<End> {
        self.probe.note_failure();
        // `--once` ends at a failure, unless the next run searches for a dead letter and needs no pause.
        if self.args.once && (self.args.dead_letters.is_none() || pause != Pause::None) {
            self.warn_of_repeated_parts();
            return Some(End::Failed(failure));
        }
        self.feed
            .work()
            .schedule()
            .note_failure(&failure.reason, pause);
        None
    }
}
