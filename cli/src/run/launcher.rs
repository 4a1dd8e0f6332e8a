//! The start of the command, and the waits during which a signal ends `run`.

use std::path::PathBuf;

use tokio::sync::watch;

use super::input::{Content, Input};
use super::program;
use super::supervisor::{Failure, OnUnreadInput, Outcome, Supervisor};
use super::system::{Job, Signals};
use crate::args::Run;
use crate::error::Error;
use crate::os::stop::Stop;

/// Why `run` has ended.
pub(super) enum End {
    /// A signal has arrived, or the follower has failed.
    Stopped,
    /// `--once` has no work left.
    CaughtUp,
    /// `--once` repeats no run.
    Failed(Failure),
}

pub(super) struct Launcher<'a> {
    args: &'a Run,
    /// The position file. The next start finds the input beside it.
    position: Option<PathBuf>,
    signals: Signals,
    pub(super) has_follower_failed: watch::Sender<bool>,
    on_unread_input: OnUnreadInput,
    pub(super) stop: Stop,
}

impl<'a> Launcher<'a> {
    pub(super) fn new(args: &'a Run, position: Option<PathBuf>, stop: Stop) -> Result<Self, Error> {
        if position.is_none() {
            // Without a place for the input, no run could ever start.
            Input::create(None, &Content::from_memory(b"\n"))?;
        }
        let on_unread_input = OnUnreadInput {
            exits: program::needs_each_line(args),
            has_warned: false,
        };
        Ok(Self {
            args,
            position,
            signals: Signals::new().map_err(|error| format!("cannot handle signals: {error}"))?,
            has_follower_failed: watch::Sender::new(false),
            on_unread_input,
            stop,
        })
    }

    /// Waits for a future between two runs. Returns `None` if `run` must end first.
    pub(super) async fn idle<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut has_follower_failed = self.has_follower_failed.subscribe();
        tokio::select! {
            biased;
            () = self.signals.stop() => None,
            _ = has_follower_failed.wait_for(|has_failed| *has_failed) => None,
            // The request may be older than the handlers of `signals`.
            output = self.stop.or(future) => output,
        }
    }

    /// Waits for the command that a killed `run` has left behind.
    pub(super) async fn finish_earlier_run(&mut self) -> Result<Outcome, Error> {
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

    /// Starts the command. A later attempt may succeed where this one fails.
    pub(super) fn start(&self, lines: &Content<'_>) -> Result<(Job, Input), String> {
        let (input, stdin) = Input::create(self.position.as_deref(), lines)?;
        match program::spawn(&self.args.command, &input, stdin) {
            Ok(job) => Ok((job, input)),
            Err(reason) => {
                input.erase();
                Err(reason)
            }
        }
    }

    pub(super) async fn supervise(&mut self, job: Job, input: Input) -> Outcome {
        let supervisor = Supervisor::new(job, input, self.args.timeout);
        let must_exit = self.has_follower_failed.subscribe();
        supervisor
            .run(&mut self.signals, &must_exit, &mut self.on_unread_input)
            .await
    }
}
