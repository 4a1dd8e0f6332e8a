//! The command `run`.
//!
//! Two loops share one thread. The follower adds to the pending work, whatever the command does. The runner hands
//! that work to the command, and removes it when the command has succeeded.
//!
//! ```text
//!   work          the pending input: a backlog of lines, the whole_state, or an incremental difference
//!     cutter        the part of a backlog that one run gets
//!     policy        what follows a failure: a repeat, a smaller run, or the dead_letters
//!     schedule      when the next run is due
//!   slot          takes the place of both loops for --slot, and collects its lines in a spool
//!   launcher      starts the command
//!   supervisor    one run: signals, the time limit, and the wait for its process group
//!   input         the command's standard input
//!     record        the identity of its process group, for the start after a kill
//!       system        process groups and signals
//!         marker        finds the processes of a run in any group
//! ```

mod backlog;
mod cutter;
mod dead_letters;
mod incremental;
mod input;
mod launcher;
mod marker;
mod part;
mod policy;
mod program;
mod record;
mod schedule;
mod slot;
mod spool;
mod supervisor;
mod system;
mod whole_state;
mod work;

use std::cell::RefCell;
use std::future::ready;
use std::path::Path;
use std::pin::pin;
use std::process;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout_at};

use self::backlog::Backlog;
use self::incremental::{Existing, Incremental};
use self::input::{Content, Input};
use self::launcher::{End, Launcher};
use self::schedule::Retry;
use self::supervisor::{Failure, Outcome};
use self::system::Job;
use self::whole_state::WholeState;
use self::work::{Rest, Verdict, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Effect, Keeper, Plan, follow};
use crate::os::stop::Stop;
use crate::terminal::say;

const REBUILD_PAUSE: Duration = Duration::from_secs(1);

struct Runner<'a> {
    args: &'a Run,
    work: &'a RefCell<dyn Work>,
    keeper: &'a RefCell<Keeper>,
    launcher: Launcher<'a>,
}

pub(crate) async fn run(args: Run, stop: Stop) -> Result<(), Error> {
    program::check(&args.command)?;
    if !args.once {
        return start_or_rebuild(&args, stop).await.map(drop);
    }
    // The caller's time limit exits with status 0, which would claim that the command has caught up.
    let _held = stop.hold().await;
    match start_or_rebuild(&args, Stop::on_signal(1)?).await? {
        End::CaughtUp => Ok(()),
        End::Stopped => Err("stopped before the command had caught up".into()),
        End::Failed(Failure { reason, status, .. }) => {
            say(reason);
            process::exit(status)
        }
    }
}

/// Starts a second time, with a new ledger, if the ledger turns out to be damaged.
async fn start_or_rebuild(args: &Run, stop: Stop) -> Result<End, Error> {
    if let Some(name) = &args.follow.slot {
        return slot::run(args, name, stop).await;
    }
    let mut result = start(args, Existing::Keep, stop.clone()).await;
    if let Err(WorkError::DamagedLedger(reason)) = &result {
        say(reason);
        result = rebuild(args, stop).await;
    }
    result.map_err(|error| match error {
        WorkError::DamagedLedger(reason) => format!("{reason}: check its disk").into(),
        WorkError::Other(error) => error,
    })
}

/// Unlike a first start, this waits out a full disk or an outage, as the `run` that it continues would.
async fn rebuild(args: &Run, stop: Stop) -> Result<End, WorkError> {
    let mut said = String::new();
    loop {
        let reason = match start(args, Existing::Damaged, stop.clone()).await {
            Err(WorkError::Other(Error::Unavailable(reason) | Error::Refused(reason)))
                if !args.once =>
            {
                reason
            }
            ended => return ended,
        };
        if reason != said {
            say(format_args!("waiting, because {reason}"));
            said = reason;
        }
        if stop.or(sleep(REBUILD_PAUSE)).await.is_none() {
            return Ok(End::Stopped);
        }
    }
}

async fn start(args: &Run, ledger: Existing, stop: Stop) -> Result<End, WorkError> {
    let effect = if args.incremental {
        Effect::InLedger
    } else if args.whole_state {
        Effect::Never
    } else {
        Effect::Handled
    };
    let mut keeper = Keeper::open(args.follow.position.clone(), effect)?;
    let position = keeper.path().map(Path::to_owned);
    let launcher = Launcher::new(args, position.clone(), stop.clone())?;
    let work: &RefCell<dyn Work> = match (effect, &position) {
        (Effect::InLedger, Some(path)) => {
            &RefCell::new(Incremental::open(args, path, &mut keeper, ledger)?)
        }
        (Effect::Never, _) => &RefCell::new(WholeState::new(args)),
        _ => &RefCell::new(Backlog::new(args)?),
    };
    let keeper = &RefCell::new(keeper);
    let has_follower_failed = launcher.has_follower_failed.clone();
    let follower_ended = Notify::new();
    let mut runner = Runner {
        args,
        work,
        keeper,
        launcher,
    };
    let plan = Plan::for_run(args);
    let mut running = pin!(runner.run(&follower_ended));
    tokio::select! {
        biased;
        result = &mut running => result,
        followed = follow(&plan, work, keeper, stop) => {
            has_follower_failed.send_replace(followed.is_err());
            follower_ended.notify_one();
            let end = running.await?;
            followed?;
            Ok(end)
        }
    }
}

impl Runner<'_> {
    async fn run(&mut self, follower_ended: &Notify) -> Result<End, WorkError> {
        if let Outcome::Stopped = self.launcher.finish_earlier_run().await? {
            return Ok(End::Stopped);
        }
        if self.args.once {
            self.catch_up(follower_ended).await
        } else {
            self.repeat().await
        }
    }

    /// Runs the command whenever it is due, until a signal arrives or the follower fails.
    async fn repeat(&mut self) -> Result<End, WorkError> {
        while self.launcher.idle(due(self.work)).await.is_some() {
            if let Some(end) = self.step().await? {
                return Ok(end);
            }
        }
        Ok(End::Stopped)
    }

    /// Waits for all work up to the present, and runs the command until that is done or a run fails.
    async fn catch_up(&mut self, follower_ended: &Notify) -> Result<End, WorkError> {
        if self
            .launcher
            .idle(follower_ended.notified())
            .await
            .is_none()
        {
            return Ok(End::Stopped);
        }
        while self.work.borrow().due().is_some() {
            if self.launcher.idle(ready(())).await.is_none() {
                return Ok(End::Stopped);
            }
            if let Some(end) = self.step().await? {
                return Ok(end);
            }
        }
        Ok(End::CaughtUp)
    }

    /// Runs the command once, with the work that is next. A full disk before or after it is a failure.
    async fn step(&mut self) -> Result<Option<End>, WorkError> {
        let stop = self.launcher.stop.clone();
        let _held = stop.hold().await;
        match self.attempt().await {
            Err(WorkError::Other(Error::Unavailable(reason))) => {
                Ok(self.fail(Failure::new(reason), &Retry::default()))
            }
            end => end,
        }
    }

    fn fail(&self, failure: Failure, retry: &Retry) -> Option<End> {
        if retry.is_final(self.args) {
            return Some(End::failed(failure, retry));
        }
        self.work
            .borrow_mut()
            .schedule()
            .note_failure(&failure.reason, retry);
        None
    }

    async fn attempt(&mut self) -> Result<Option<End>, WorkError> {
        let received = self.keeper.borrow().received();
        let outcome = match self.start_command() {
            Ok(Some((job, input))) => self.launcher.supervise(job, input).await,
            Ok(None) => Outcome::Succeeded,
            Err(error) => {
                self.work.borrow_mut().finish(Verdict::Abandoned)?;
                return Err(error);
            }
        };
        let rest = self.work.borrow_mut().finish(match &outcome {
            Outcome::Succeeded => Verdict::Handled,
            Outcome::Failed(failure) => Verdict::Failed(failure.cause),
            Outcome::Stopped => Verdict::Abandoned,
        })?;
        let mut keeper = self.keeper.borrow_mut();
        match (rest, outcome) {
            (Rest::Retry(retry), Outcome::Failed(failure)) => return Ok(self.fail(failure, &retry)),
            (Rest::Retry(_), _) => return Ok(Some(End::Stopped)),
            (Rest::Nothing, _) => received.map_or(Ok(()), |received| keeper.confirm(received))?,
            (Rest::Remainder(passed), _) => {
                self.work.borrow_mut().schedule().note_remainder();
                passed.map_or(Ok(()), |revision| keeper.confirm_up_to(revision))?;
            }
        }
        self.work.borrow_mut().schedule().note_success();
        Ok(None)
    }

    /// Starts the command, unless the next work has no lines.
    fn start_command(&self) -> Result<Option<(Job, Input)>, WorkError> {
        let mut work = self.work.borrow_mut();
        let mut keeper = self.keeper.borrow_mut();
        work.schedule().note_start();
        let portion = work.begin(keeper.stamp())?;
        if portion.lines.is_empty() {
            return Ok(None);
        }
        keeper.begin_run(portion.repeat)?;
        let started = self.launcher.start(&Content::from_memory(&portion.lines));
        Ok(Some(started.map_err(Error::Unavailable)?))
    }
}

/// Waits until the next run is due.
async fn due(work: &RefCell<dyn Work>) {
    let changed = work.borrow_mut().schedule().changed();
    loop {
        let due = work.borrow().due();
        match due {
            None => changed.notified().await,
            Some(due) if due.elapsed().is_zero() => {
                _ = timeout_at(due.into(), changed.notified()).await;
            }
            Some(_) => return,
        }
    }
}
