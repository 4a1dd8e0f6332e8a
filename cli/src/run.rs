//! The command `run`.
//!
//! Two loops share one thread. The follower adds to the pending work, whatever the command does. The runner hands
//! that work to the command, and removes it when the command has succeeded.
//!
//! ```text
//!   work          the pending input: a backlog of lines, the whole_state, or an incremental difference
//!     ledger        the rows that the command has, for that difference
//!     schedule      when the next run is due
//!   supervisor    one run: signals, the time limit, and the wait for its process group
//!   input         the command's standard input
//!     record        the identity of its process group, for the start after a kill
//!       system        process groups and signals
//!         marker        finds the processes of a run in any group
//! ```

mod backlog;
mod incremental;
mod input;
mod ledger;
mod marker;
mod program;
mod record;
mod schedule;
mod supervisor;
mod system;
mod whole_state;
mod work;

use std::cell::RefCell;
use std::future::ready;
use std::path::PathBuf;
use std::pin::pin;
use std::process;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout_at};

use self::backlog::Backlog;
use self::incremental::{Existing, Incremental};
use self::input::Input;
use self::supervisor::{Failure, Outcome, Supervisor};
use self::system::{Job, Signals};
use self::whole_state::WholeState;
use self::work::{Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Mode, PositionFile, follow};
use crate::os::stop::Stop;
use crate::terminal::say;

const REBUILD_PAUSE: Duration = Duration::from_secs(1);

struct Runner<'a> {
    args: &'a Run,
    work: &'a RefCell<dyn Work>,
    /// The position file. The next start finds the input beside it.
    position: Option<PathBuf>,
    signals: Signals,
    has_follower_failed: watch::Receiver<bool>,
    /// The warning of a background job that loses its input appears only once.
    has_warned_of_input: bool,
    stop: Stop,
}

/// Why the runner has ended.
enum End {
    /// A signal has arrived, or the follower has failed.
    Stopped,
    /// `--once` has no work left.
    CaughtUp,
    /// `--once` repeats no run.
    Failed(Failure),
}

pub(crate) async fn run(mut args: Run, stop: Stop) -> Result<(), Error> {
    program::check(&args.command)?;
    args.follow.state |= args.whole_state || args.incremental;
    if !args.once {
        return start_or_rebuild(&args, stop).await.map(drop);
    }
    // The caller's time limit exits with status 0, which would claim that the command has caught up.
    let _held = stop.hold().await;
    match start_or_rebuild(&args, Stop::on_signal(1)?).await? {
        End::CaughtUp => Ok(()),
        End::Stopped => Err("stopped before the command had caught up".into()),
        End::Failed(Failure { reason, status }) => {
            say(reason);
            process::exit(status)
        }
    }
}

/// Starts a second time, with a new ledger, if the ledger turns out to be damaged.
async fn start_or_rebuild(args: &Run, stop: Stop) -> Result<End, Error> {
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
    let file = args.follow.position.clone().map(PositionFile::open);
    let file = file.transpose()?;
    let position = file.as_ref().map(|file| file.path().to_owned());
    if position.is_none() {
        // Without a place for the input, no run could ever start.
        Input::create(None, b"\n").map_err(Error::from)?;
    }
    let work: &RefCell<dyn Work> = match file {
        Some(file) if args.incremental => &RefCell::new(Incremental::open(args, file, ledger)?),
        file if args.whole_state => &RefCell::new(WholeState::new(args, file)),
        file => &RefCell::new(Backlog::new(args, file)),
    };
    let signals =
        Signals::new().map_err(|error| Error::from(format!("cannot handle signals: {error}")))?;
    let has_follower_failed = watch::Sender::new(false);
    let follower_ended = Notify::new();
    let mut runner = Runner {
        args,
        work,
        position,
        signals,
        has_follower_failed: has_follower_failed.subscribe(),
        has_warned_of_input: false,
        stop: stop.clone(),
    };
    let mode = if args.once { Mode::RunOnce } else { Mode::Run };
    let mut running = pin!(runner.run(&follower_ended));
    tokio::select! {
        biased;
        result = &mut running => result,
        followed = follow(&args.follow, mode, work, stop) => {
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
        if let Outcome::Stopped = self.finish_earlier_run().await? {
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
        while self.idle(due(self.work)).await.is_some() {
            match self.step().await? {
                Outcome::Succeeded => self.work.borrow_mut().schedule().note_success(),
                Outcome::Failed(Failure { reason, .. }) => {
                    let pause = self.work.borrow_mut().schedule().note_failure();
                    say(format_args!("{reason}: trying again in {pause:.1?}"));
                }
                Outcome::Stopped => break,
            }
        }
        Ok(End::Stopped)
    }

    /// Waits for all work up to the present, and runs the command until that is done or a run fails.
    async fn catch_up(&mut self, follower_ended: &Notify) -> Result<End, WorkError> {
        if self.idle(follower_ended.notified()).await.is_none() {
            return Ok(End::Stopped);
        }
        while self.work.borrow().due().is_some() {
            if self.idle(ready(())).await.is_none() {
                return Ok(End::Stopped);
            }
            match self.step().await? {
                Outcome::Succeeded => {}
                Outcome::Failed(failure) => return Ok(End::Failed(failure)),
                Outcome::Stopped => return Ok(End::Stopped),
            }
        }
        Ok(End::CaughtUp)
    }

    /// Runs the command, and notes the result. A success that a full disk keeps off the record is a failure.
    async fn step(&mut self) -> Result<Outcome, WorkError> {
        let stop = self.stop.clone();
        let _held = stop.hold().await;
        let outcome = self.attempt().await?;
        let has_succeeded = matches!(outcome, Outcome::Succeeded);
        match self.work.borrow_mut().finish(has_succeeded) {
            Err(WorkError::Other(Error::Unavailable(reason))) => {
                Ok(Outcome::Failed(Failure::new(reason)))
            }
            finished => finished.map(|()| outcome),
        }
    }

    /// Waits for a future between two runs. Returns `None` if `run` must end first.
    async fn idle<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.signals.stop() => None,
            _ = self.has_follower_failed.wait_for(|has_failed| *has_failed) => None,
            // The request may be older than the handlers of `signals`.
            output = self.stop.or(future) => output,
        }
    }

    /// Waits for the command that a killed `run` has left behind.
    async fn finish_earlier_run(&mut self) -> Result<Outcome, Error> {
        let left = self.position.as_deref().map(Input::left_beside);
        let Some(input) = left.transpose()?.flatten() else {
            return Ok(Outcome::Succeeded);
        };
        let Some(found) = self.idle(input.find_job_or_wait()).await else {
            return Ok(Outcome::Stopped);
        };
        let Some(job) = found else {
            input.remove();
            return Ok(Outcome::Succeeded);
        };
        let stop = self.stop.clone();
        let _held = stop.hold().await;
        Ok(self.supervise(job, input).await)
    }

    /// Runs the command once, with the work that is next.
    async fn attempt(&mut self) -> Result<Outcome, WorkError> {
        self.work.borrow_mut().schedule().note_start();
        let created = match self.work.borrow_mut().begin() {
            Ok(Some(lines)) => Input::create(self.position.as_deref(), &lines),
            Ok(None) => return Ok(Outcome::Succeeded),
            Err(WorkError::Other(Error::Unavailable(reason))) => Err(reason),
            Err(error) => return Err(error),
        };
        let (input, stdin) = match created {
            Ok(created) => created,
            Err(reason) => return Ok(Outcome::Failed(Failure::new(reason))),
        };
        match program::spawn(&self.args.command, &input, stdin) {
            Ok(job) => Ok(self.supervise(job, input).await),
            Err(reason) => {
                input.erase();
                Ok(Outcome::Failed(Failure::new(reason)))
            }
        }
    }

    async fn supervise(&mut self, job: Job, input: Input) -> Outcome {
        let supervisor = Supervisor::new(job, input, self.args.timeout);
        supervisor
            .run(
                &mut self.signals,
                &self.has_follower_failed,
                &mut self.has_warned_of_input,
            )
            .await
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
