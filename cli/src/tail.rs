//! The command `tail`.

mod slot;
mod stdout;

use std::cell::RefCell;
use std::io::{self, BufWriter, IsTerminal as _, Stdout};

use kvwatch::Batch;
use kvwatch::mirror::View;

use crate::args::Tail;
use crate::error::Error;
use crate::follow::{Effect, Gap, Intake, Keeper, Lines, Output, Plan, SlotSource, follow};
use crate::os::stop::Stop;
use crate::source::Origin;

/// The standard output.
struct Printer(Lines<BufWriter<Stdout>>);

pub(crate) async fn run(args: Tail, stop: Stop) -> Result<(), Error> {
    let slot = args.follow.slot.as_deref();
    let slot = slot
        .map(|name| SlotSource::new(&args.follow, name, args.once, None))
        .transpose()?;
    let position = args.follow.position.clone();
    let resumes = position.is_some() || slot.is_some();
    if resumes && stdout::is_discarded() {
        let flag = if slot.is_some() {
            "--slot"
        } else {
            "--position"
        };
        let reason = format!("the output is closed or /dev/null, so {flag} would skip changes");
        return Err(format!("{reason}: send the output to a file or a pipe").into());
    }
    let keeper = RefCell::new(Keeper::open(position, Effect::Synced(stdout::sync))?);
    let is_terminal = io::stdout().is_terminal();
    let out = BufWriter::with_capacity(64 << 10, io::stdout());
    let mut lines = Lines::new(out, is_terminal, &args.follow);
    // A line that an earlier run has torn must not swallow the first line of this run.
    // A full pipe blocks here. An open source would meanwhile push its backlog out of the local history.
    match stdout::is_torn() {
        Some(true) => lines.mark("")?,
        // Unlike an empty line, this one is valid JSON if nothing was torn.
        None if resumes && !is_terminal => lines.mark(r#"{"type":"start"}"#)?,
        _ => {}
    }
    let printing = async {
        match slot {
            Some(source) => slot::print(source, lines, args.once, &stop).await,
            None => {
                follow(
                    &Plan::for_tail(&args),
                    &RefCell::new(Printer(lines)),
                    &keeper,
                    stop,
                )
                .await
            }
        }
    };
    tokio::select! {
        biased;
        () = stdout::closed() => Err(Error::ClosedPipe),
        result = printing => result,
    }
}

impl Output for Printer {
    fn has_waiting(&self) -> bool {
        false
    }

    fn reset(&mut self, reason: &str, _: Gap) -> Result<(), Error> {
        self.0.reset(reason)
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        self.0.state(reason, view, origin.has_rows)
    }

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error> {
        self.0.changes(batch, origin.has_rows)?;
        Ok(Intake::Accepted)
    }
}
