//! The command `run`.
//!
//! Two loops share one thread. The follower appends lines to the backlog, whatever the command does. The runner hands
//! the whole backlog to the command, and removes those lines when the command has succeeded.

mod backlog;
mod input;
mod program;
mod signals;

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use kvwatch::Backoff;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use self::backlog::Backlog;
use self::input::Input;
use self::signals::Signals;
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Mode, PositionFile, follow};
use crate::stop::Stop;
use crate::terminal::say;

/// The pause after the first failure of the command, and after many.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// The time after which a run gets a warning.
const LONG_RUN: Duration = Duration::from_secs(60);

struct Runner<'a> {
    args: &'a Run,
    backlog: &'a RefCell<Backlog>,
    /// The place of the input, where the next start finds it.
    input_path: Option<PathBuf>,
    signals: Signals,
    /// Tells that the follower has ended.
    ended: &'a Notify,
    stop: Stop,
}

/// The end of one run of the command.
enum Outcome {
    Succeeded,
    /// It has this reason. The command's own children may still have the input.
    Failed(String, Option<Input>),
    Stopped,
}

pub(crate) async fn run(args: Run, stop: Stop) -> Result<(), Error> {
    program::check(&args.command)?;
    let file = args.follow.position.clone().map(PositionFile::open);
    let file = file.transpose()?;
    let input_path = file.as_ref().map(|it| input::path_beside(it.path()));
    let backlog = RefCell::new(Backlog::new(&args, file));
    let ended = Notify::new();
    let mut runner = Runner {
        args: &args,
        backlog: &backlog,
        input_path,
        signals: Signals::new().map_err(|error| format!("cannot handle signals: {error}"))?,
        ended: &ended,
        stop: stop.clone(),
    };
    let mut running = pin!(runner.run());
    tokio::select! {
        biased;
        result = &mut running => result,
        followed = follow(&args.follow, Mode::Run, &backlog, stop) => {
            ended.notify_one();
            running.await.and(followed)
        }
    }
}

impl Runner<'_> {
    /// Runs the command whenever lines are due, until a signal arrives or the follower ends.
    async fn run(&mut self) -> Result<(), Error> {
        let (args, backlog) = (self.args, self.backlog);
        let backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
        let (mut failures, mut pause) = (0_u32, Duration::ZERO);
        let mut previous = match &self.input_path {
            Some(path) => Input::left_at(path)?,
            None => None,
        };
        loop {
            let ready = async {
                sleep(pause).await;
                if let Some(input) = previous.take() {
                    input.released().await;
                }
                settled(backlog, args).await;
            };
            tokio::select! {
                biased;
                () = self.signals.stop() => return Ok(()),
                () = self.ended.notified() => return Ok(()),
                () = ready => {}
            }
            match self.attempt().await? {
                Outcome::Succeeded => (failures, pause) = (0, Duration::ZERO),
                Outcome::Failed(reason, input) => {
                    failures = failures.saturating_add(1);
                    (pause, previous) = (backoff.delay(failures), input);
                    say(format_args!("{reason}: trying again in {pause:.1?}"));
                }
                Outcome::Stopped => return Ok(()),
            }
        }
    }

    /// Runs the command once, with all lines that wait.
    async fn attempt(&mut self) -> Result<Outcome, Error> {
        let _held = self.stop.hold().await;
        let created = Input::create(self.input_path.as_deref(), self.backlog.borrow().lines());
        let (input, stdin) = match created {
            Ok(created) => created,
            Err(reason) => return Ok(Outcome::Failed(reason, None)),
        };
        self.backlog.borrow_mut().begin()?;
        let ended = match program::spawn(&self.args.command, stdin) {
            Ok(mut child) => {
                let ended = tokio::select! {
                    ended = self.signals.supervise(&mut child) => ended,
                    never = report_long_run() => match never {},
                };
                Ok(ended.map_err(|error| format!("cannot wait for the command: {error}"))?)
            }
            Err(reason) => Err(reason),
        };
        // What a successful command has left running is meant to stay, such as a server.
        let has_succeeded = matches!(ended, Ok((status, false)) if status.success());
        let input = input.keep_if_used(!has_succeeded);
        let outcome = match ended {
            // Programs often answer a signal with status 0, although they have not read all lines.
            Ok((_, true)) => Outcome::Stopped,
            Ok((status, _)) if status.success() => Outcome::Succeeded,
            Ok((status, _)) => Outcome::Failed(format!("the command failed ({status})"), input),
            Err(reason) => Outcome::Failed(reason, None),
        };
        self.backlog.borrow_mut().finish(has_succeeded)?;
        Ok(outcome)
    }
}

/// Warns that the command is still running, at doubling intervals.
async fn report_long_run() -> Infallible {
    let (start, mut time) = (Instant::now(), LONG_RUN);
    loop {
        sleep_until(start + time).await;
        say(format_args!(
            "warning: the command has run for {time:?}, and later changes wait for it: if it hangs, prefix it with `timeout`"
        ));
        time *= 2;
    }
}

/// Waits until the backlog has lines, and they have settled or waited too long.
async fn settled(backlog: &RefCell<Backlog>, args: &Run) {
    let grown = backlog.borrow().grown();
    loop {
        let due = backlog.borrow().due(args.settle, args.max_delay);
        match due {
            None => grown.notified().await,
            Some(due) if due.elapsed().is_zero() => sleep_until(due.into()).await,
            Some(_) => return,
        }
    }
}
