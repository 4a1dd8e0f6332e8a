//! One run of the command, from its start until its processes no longer matter.
//!
//! | the command | the run ends |
//! | --- | --- |
//! | exits with status 0, uninterrupted | at once: what it has left running is meant to stay |
//! | ends in any other way | when all its processes have ended, so that the next run overlaps with nothing |

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use super::input::{Holder, Input};
use super::planner::Cause;
use super::system::{Job, Leader, Signal, Signals};
use crate::terminal::say;

/// No signal tells that a group is empty.
const POLL: Duration = Duration::from_millis(20);

/// The time after which a wait is explained.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);

/// The time after which a run gets its first warning.
const LONG_RUN: Duration = Duration::from_secs(60);

/// The most time between SIGTERM and SIGKILL, when `run` itself ends the command.
const GRACE: Duration = Duration::from_secs(10);

/// Signals within this time are one request. `timeout` sends its signal to its child, and again to its group.
const SAME_REQUEST: Duration = Duration::from_millis(100);

/// The status of a run that `run` itself has ended. The program `timeout` uses the same.
const ABORTED: i32 = 124;

/// The statuses of `sysexits.h`.
const EX_DATAERR: i32 = 65;
const EX_TEMPFAIL: i32 = 75;

const NO_TERMINAL: &str = "it runs in the background, so use options that ask nothing, such as `sudo -n` or `ssh -o BatchMode=yes`";

const UNREAD_INPUT: &str = "warning: the command has exited, but a background job still has its unread input open. \
    The input is now emptied, and its lines count as handled. If the job needs them, `wait` for it, or copy the input \
    to a file first. Otherwise begin the script with `exec < /dev/null`";

/// The response to a background job that still has unread input after its command has succeeded.
pub(super) struct OnUnreadInput {
    /// Whether a detached job ends `run`. Every other job only gets the warning.
    pub(super) exits: bool,
    /// The warning appears only once.
    pub(super) has_warned: bool,
}

/// The end of one run.
pub(super) enum Outcome {
    Succeeded,
    /// A detached job has lost lines. `run` must exit, because each retry would start another job.
    LeftUnreadInput,
    Failed(Failure),
    /// `run` must exit.
    Stopped,
}

/// A failed run.
pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) reason: String,
    /// The exit status of `run --once`.
    pub(super) status: i32,
}

impl Failure {
    /// A failure for which the command has given no status.
    pub(super) fn new(reason: String) -> Self {
        Self {
            cause: Cause::Unknown,
            reason,
            status: 1,
        }
    }

    fn from_status(status: ExitStatus) -> Self {
        // A shell reports a signal in the same way.
        #[cfg(unix)]
        let signal =
            std::os::unix::process::ExitStatusExt::signal(&status).map(|signal| 128 + signal);
        #[cfg(not(unix))]
        let signal = None;
        Self {
            cause: match status.code() {
                Some(EX_DATAERR) => Cause::Refused,
                Some(EX_TEMPFAIL) => Cause::TryLater,
                _ => Cause::Unknown,
            },
            reason: format!("the command failed ({status})"),
            status: status.code().or(signal).unwrap_or(1),
        }
    }
}

pub(super) struct Supervisor {
    job: Job,
    input: Input,
    timeout: Option<Duration>,
    started: Instant,
    /// The first reason why the run has failed.
    failure: Option<Failure>,
    /// The time at which `run` itself began to end the command.
    aborted: Option<Instant>,
    /// The arrival of the first signal that ends `run`.
    stopped: Option<(Signal, Instant)>,
    is_killed: bool,
    /// The time at which the current wait is explained, if it still lasts.
    explain_at: Option<Instant>,
    warn_after: Duration,
}

impl Supervisor {
    pub(super) fn new(job: Job, input: Input, timeout: Option<Duration>) -> Self {
        Self {
            job,
            input,
            timeout,
            started: Instant::now(),
            failure: None,
            aborted: None,
            stopped: None,
            is_killed: false,
            explain_at: None,
            warn_after: LONG_RUN,
        }
    }

    /// Passes signals on until the run ends. If `run` must exit earlier, the input stays for the next start.
    pub(super) async fn run(
        mut self,
        signals: &mut Signals,
        must_exit: &watch::Receiver<bool>,
        on_unread_input: &mut OnUnreadInput,
    ) -> Outcome {
        loop {
            if let Ok(signal) = timeout(POLL, signals.next()).await {
                if signal.insists() && self.is_killed && self.stopped.is_some() {
                    // Not even SIGKILL ends a process of another user.
                    return Outcome::Stopped;
                }
                self.pass_on(signal);
            }
            // Programs often answer a signal with status 0, although they have not read all lines.
            let is_interrupted = self.stopped.is_some() || self.aborted.is_some();
            match self.job.poll_leader() {
                Leader::Running => {}
                Leader::NeedsTerminal => self.abort(
                    Cause::Unknown,
                    format!("the command cannot use the terminal ({NO_TERMINAL})"),
                ),
                Leader::Ended(Some(status)) if status.success() && !is_interrupted => break,
                Leader::Ended(status) => {
                    if self.failure.is_none() && !is_interrupted {
                        self.failure = Some(match status {
                            Some(status) => Failure::from_status(status),
                            None => Failure::new("the last run did not finish".to_owned()),
                        });
                        self.explain_at = Some(Instant::now() + EXPLAIN_AFTER);
                    }
                    if !self.job.is_alive() || self.input.is_deleted() {
                        break;
                    }
                    if *must_exit.borrow() && !is_interrupted {
                        return Outcome::Stopped;
                    }
                }
            }
            self.enforce_limits();
            self.report();
        }
        // Only a success can lose lines: any other run is repeated.
        let has_succeeded = self.stopped.is_none() && self.failure.is_none();
        let holder = if has_succeeded && (on_unread_input.exits || !on_unread_input.has_warned) {
            self.input.find_holder(&mut self.job).await
        } else {
            None
        };
        self.input.erase();
        if holder == Some(Holder::Detached) && on_unread_input.exits {
            return Outcome::LeftUnreadInput;
        }
        if holder.is_some() && !on_unread_input.has_warned {
            on_unread_input.has_warned = true;
            say(UNREAD_INPUT);
        }
        if self.stopped.is_some() {
            return Outcome::Stopped;
        }
        self.failure.map_or(Outcome::Succeeded, Outcome::Failed)
    }

    fn pass_on(&mut self, signal: Signal) {
        match self.stopped {
            Some((_, at)) if signal.insists() && at.elapsed() >= SAME_REQUEST => self.kill(),
            // Many programs give up their cleanup at a second signal.
            Some((first, _)) if signal.insists() && signal == first => {}
            _ => self.job.forward(signal),
        }
        if signal.stops() && self.stopped.is_none() {
            self.stopped = Some((signal, Instant::now()));
            self.explain_at = Some(Instant::now() + EXPLAIN_AFTER);
        }
    }

    fn enforce_limits(&mut self) {
        if let Some(limit) = self
            .timeout
            .filter(|limit| self.started.elapsed() >= *limit)
        {
            self.abort(
                Cause::TimedOut,
                format!("the command exceeded --timeout {limit:?}"),
            );
        }
        let grace = self.timeout.unwrap_or(GRACE).min(GRACE);
        if !self.is_killed && self.aborted.is_some_and(|since| since.elapsed() >= grace) {
            self.kill();
        }
    }

    /// Asks the group to end, unless that has happened. The run then counts as failed.
    fn abort(&mut self, cause: Cause, reason: String) {
        if self.aborted.is_none() {
            say(format_args!("{reason}: ending it"));
            self.aborted = Some(Instant::now());
            self.failure.get_or_insert_with(|| Failure {
                cause,
                reason: "the command did not finish".to_owned(),
                status: ABORTED,
            });
            self.job.terminate();
        }
    }

    fn kill(&mut self) {
        say("killing the command's process group");
        self.is_killed = true;
        self.job.kill();
    }

    fn explain_wait(&self) {
        if self.stopped.is_some() {
            say("waiting for the command to end: a second SIGINT or SIGTERM kills it");
        } else if let Some(Failure { reason, .. }) = &self.failure {
            let groups = String::from_iter(self.job.groups().map(|id| format!(" -{id}")));
            let keep = self
                .input
                .path()
                .map(|path| format!(", or delete {} to keep them", path.display()));
            say(format_args!(
                "{reason}. Now waiting, because processes of an earlier command still run: end them with \
                 `kill -KILL{groups}`{}. In a script, `setsid server &` starts a server that should stay",
                keep.unwrap_or_default()
            ));
        }
    }

    fn report(&mut self) {
        if self
            .explain_at
            .take_if(|due| *due <= Instant::now())
            .is_some()
        {
            self.explain_wait();
        }
        if let Some(id) = self.job.poll_suspended_member() {
            say(format_args!(
                "warning: process {id} of the command is suspended, perhaps because it cannot use the terminal: {NO_TERMINAL}"
            ));
        }
        if self.started.elapsed() >= self.warn_after {
            let remedy = self.timeout.map_or(": if it hangs, set --timeout", |_| "");
            say(format_args!(
                "warning: the command has run for {:?}, and later changes wait for it{remedy}",
                self.warn_after
            ));
            self.warn_after *= 2;
        }
    }
}
