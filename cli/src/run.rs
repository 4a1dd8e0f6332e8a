//! The command `run`.
//!
//! Two loops share one thread. The follower adds to the pending work, whatever the command does. The runner hands
//! that work to the command, and removes it when the command has succeeded.
//!
//! ```text
//!   runner        the loop that applies the planner's decisions, with their notice and the dead_letters
//!   planner       which rows the next run gets, and what follows it
//!   work          the pending input, and the schedule on which it is due
//!     followed      a backlog of lines, the whole_state, or an incremental difference
//!     slot          needs no follower, and collects its lines in a spool
//!     part          cuts a run from the lines of a backlog or a spool
//!   probe         whether all this makes progress, for --listen
//!   launcher      starts the command
//!   supervisor    one run: signals, the time limit, and the wait for its process group
//!   input         the command's standard input
//!     record        the identity of its process group, for the start after a kill
//!       system        process groups and signals
//!         marker        finds the processes of a run in any group
//! ```

mod backlog;
mod dead_letters;
mod followed;
mod incremental;
mod input;
mod launcher;
mod marker;
mod notice;
mod part;
mod planner;
mod probe;
mod program;
mod record;
mod runner;
mod schedule;
mod slot;
mod spool;
mod supervisor;
mod system;
mod whole_state;
mod work;

use std::cell::RefCell;
use std::path::Path;
use std::pin::pin;
use std::process;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use self::backlog::Backlog;
use self::followed::{Followed, FollowedWork, Inlet};
use self::incremental::{Existing, Incremental};
use self::launcher::{End, Launcher};
use self::planner::Mode;
use self::probe::{Link, Probe};
use self::runner::Runner;
use self::slot::SlotFeed;
use self::supervisor::Failure;
use self::whole_state::WholeState;
use self::work::WorkError;
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Effect, Keeper, Plan, follow};
use crate::os::stop::Stop;
use crate::terminal::say;

const REBUILD_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: Run, stop: Stop) -> Result<(), Error> {
    program::check(&args)?;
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
    let probe = Probe::default();
    if let Some(address) = &args.listen {
        probe::http::serve(address, probe.clone()).await?;
    }
    let mut result = start(args, &probe, Existing::Keep, stop.clone()).await;
    if let Err(WorkError::DamagedLedger(reason)) = &result {
        say(reason);
        probe.note_link(Link::Disconnected);
        result = rebuild(args, &probe, stop).await;
    }
    result.map_err(|error| match error {
        WorkError::DamagedLedger(reason) => format!("{reason}: check its disk").into(),
        WorkError::Other(error) => error,
    })
}

/// Unlike a first start, this waits out a full disk or an outage, as the `run` that it continues would.
async fn rebuild(args: &Run, probe: &Probe, stop: Stop) -> Result<End, WorkError> {
    let mut said = String::new();
    loop {
        let reason = match start(args, probe, Existing::Damaged, stop.clone()).await {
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

async fn start(args: &Run, probe: &Probe, ledger: Existing, stop: Stop) -> Result<End, WorkError> {
    // A command that waits for `commit` may keep the earlier parts of a transaction only during one start.
    let spans_starts = !args.follow.commits;
    let (mode, effect) = match args.follow.slot {
        Some(_) => (Mode::SLOT, Effect::Handled),
        None if args.incremental => (Mode::INCREMENTAL, Effect::InLedger),
        None if args.whole_state => (Mode::WHOLE_STATE, Effect::Never),
        None if args.may_end_midway() => (Mode::PLAIN, Effect::InParts { spans_starts }),
        None => (Mode::PLAIN, Effect::Handled),
    };
    if let Some(name) = &args.follow.slot {
        let feed = SlotFeed::new(args, name, probe)?;
        // The slot itself is the position.
        let keeper = RefCell::new(Keeper::open(None, effect)?);
        let launcher = Launcher::new(args, None, stop)?;
        return Runner::new(args, mode, feed, &keeper, launcher, probe, usize::MAX)?
            .run()
            .await;
    }
    let mut keeper = Keeper::open(args.follow.position.clone(), effect)?;
    let position = keeper.path().map(Path::to_owned);
    let launcher = Launcher::new(args, position.clone(), stop.clone())?;
    let mut limit = usize::MAX;
    let work: &RefCell<dyn FollowedWork> = match (effect, &position) {
        (Effect::InLedger, Some(path)) => {
            let incremental = Incremental::open(args, path, &mut keeper, ledger)?;
            limit = incremental.stored_limit;
            &RefCell::new(incremental)
        }
        (Effect::Never, _) => &RefCell::new(WholeState::new(args)),
        _ => &RefCell::new(Backlog::new(args)),
    };
    let last_start = keeper.midway().clone();
    let keeper = &RefCell::new(keeper);
    let has_follower_failed = launcher.has_follower_failed.clone();
    let follower_ended = Notify::new();
    let feed = Followed {
        work,
        is_once: args.once,
        follower_ended: Some(&follower_ended),
        last_start,
    };
    let runner = Runner::new(args, mode, feed, keeper, launcher, probe, limit)?;
    let inlet = RefCell::new(Inlet {
        work,
        probe,
        counts_resets: !matches!(effect, Effect::InLedger | Effect::Never),
    });
    let plan = Plan::for_run(args, effect);
    let mut running = pin!(runner.run());
    tokio::select! {
        biased;
        result = &mut running => result,
        followed = follow(&plan, &inlet, keeper, stop) => {
            probe.note_link(if followed.is_ok() && args.once { Link::Finished } else { Link::Disconnected });
            has_follower_failed.send_replace(followed.is_err());
            follower_ended.notify_one();
            let end = running.await?;
            followed?;
            Ok(end)
        }
    }
}
