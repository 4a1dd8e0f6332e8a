//! The command `run`.
//!
//! Two loops share one thread. The follower adds to the pending work, whatever the command does. The runner hands all
//! of that work to the command, and removes it when the command has succeeded.
//!
//! ```text
//!   work          the pending input: a backlog of lines, or the whole_state
//!     schedule      when the next run is due
//!   supervisor    one run: signals, the time limit, and the wait for its process group
//!   input         the command's standard input
//!     record        the identity of its process group, for the start after a kill
//!       system        process groups and signals
//!         marker        finds the processes of a run in any group
//! ```

mod backlog;
mod input;
mod marker;
mod program;
mod record;
mod schedule;
mod supervisor;
mod system;
mod whole_state;
mod work;

use std::cell::RefCell;
use std::path::PathBuf;
use std::pin::pin;

use tokio::sync::watch;
use tokio::time::timeout_at;

use self::backlog::Backlog;
use self::input::Input;
use self::supervisor::{Outcome, Supervisor};
use self::system::{Job, Signals};
use self::whole_state::WholeState;
use self::work::Work;
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Mode, PositionFile, follow};
use crate::stop::Stop;
use crate::terminal::say;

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

pub(crate) async fn run(mut args: Run, stop: Stop) -> Result<(), Error> {
    program::check(&args.command)?;
    args.follow.state |= args.whole_state;
    let file = args.follow.position.clone().map(PositionFile::open);
    let file = file.transpose()?;
    let position = file.as_ref().map(|file| file.path().to_owned());
    if position.is_none() {
        // Without a place for the input, no run could ever start.
        Input::create(None, b"\n")?;
    }
    let work: &RefCell<dyn Work> = if args.whole_state {
        &RefCell::new(WholeState::new(&args, file))
    } else {
        &RefCell::new(Backlog::new(&args, file))
    };
    let has_follower_failed = watch::Sender::new(false);
    let mut runner = Runner {
        args: &args,
        work,
        position,
        signals: Signals::new().map_err(|error| format!("cannot handle signals: {error}"))?,
        has_follower_failed: has_follower_failed.subscribe(),
        has_warned_of_input: false,
        stop: stop.clone(),
    };
    let mut running = pin!(runner.run());
    tokio::select! {
        biased;
        result = &mut running => result,
        followed = follow(&args.follow, Mode::Run, work, stop) => {
            has_follower_failed.send_replace(followed.is_err());
            running.await.and(followed)
        }
    }
}

impl Runner<'_> {
    /// Runs the command whenever it is due, until a signal arrives or the follower fails.
    async fn run(&mut self) -> Result<(), Error> {
        if let Outcome::Stopped = self.finish_earlier_run().await? {
            return Ok(());
        }
        let stop = self.stop.clone();
        while self.idle(due(self.work)).await.is_some() {
            let _held = stop.hold().await;
            let outcome = self.attempt().await?;
            let mut work = self.work.borrow_mut();
            work.finish(matches!(outcome, Outcome::Succeeded))?;
            match outcome {
                Outcome::Succeeded => work.schedule().note_success(),
                Outcome::Failed(reason) => {
                    let pause = work.schedule().note_failure();
                    say(format_args!("{reason}: trying again in {pause:.1?}"));
                }
                Outcome::Stopped => break,
            }
        }
        Ok(())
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

    /// Runs the command once, with all work that waits.
    async fn attempt(&mut self) -> Result<Outcome, Error> {
        self.work.borrow_mut().schedule().note_start();
        let created = match self.work.borrow_mut().begin() {
            Ok(Some(lines)) => Input::create(self.position.as_deref(), &lines),
            Ok(None) => return Ok(Outcome::Succeeded),
            Err(Error::Unavailable(reason)) => Err(reason),
            Err(error) => return Err(error),
        };
        let (input, stdin) = match created {
            Ok(created) => created,
            Err(reason) => return Ok(Outcome::Failed(reason)),
        };
        match program::spawn(&self.args.command, &input, stdin) {
            Ok(job) => Ok(self.supervise(job, input).await),
            Err(reason) => {
                input.erase();
                Ok(Outcome::Failed(reason))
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
