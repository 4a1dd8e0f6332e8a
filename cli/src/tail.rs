//! The command `tail`.

mod reader;
mod slot;
mod stdout;

use std::cell::RefCell;
use std::io::{self, BufWriter, IsTerminal as _, Stdout};
use std::time::Duration;

use kvwatch::Batch;
use kvwatch::mirror::View;

use self::reader::Reader;
use crate::args::Tail;
use crate::error::Error;
use crate::follow::{Effect, Gap, Intake, Keeper, Lines, Output, Plan, SlotSource, follow};
use crate::os::stop::Stop;
use crate::source::Origin;

/// The standard output.
struct Printer {
    lines: Lines<BufWriter<Stdout>>,
    /// `None` without a position, which alone depends on the reader.
    reader: Option<Reader>,
}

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
    if resumes {
        tokio::spawn(reader::explain_long_wait());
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
                let reader = resumes.then(Reader::default);
                let printer = RefCell::new(Printer { lines, reader });
                follow(&Plan::for_tail(&args), &printer, &keeper, stop).await?;
                // After a signal, the time limit of `stop` ends this wait.
                match printer.into_inner().reader {
                    Some(mut reader) => reader.wait().await,
                    None => Ok(()),
                }
            }
        }
    };
    let result = tokio::select! {
        biased;
        () = stdout::closed() => Err(Error::ClosedPipe),
        result = printing => result,
    };
    // A reader such as `head` leaves right after its last line, which cancels the wait for it before the next poll.
    if matches!(result, Ok(()) | Err(Error::ClosedPipe))
        && matches!(stdout::has_unread(), Ok(false))
    {
        keeper.borrow_mut().confirm_received()?;
    }
    result
}

impl Printer {
    fn lines(&mut self) -> &mut Lines<BufWriter<Stdout>> {
        if let Some(reader) = &mut self.reader {
            reader.expect_lines();
        }
        &mut self.lines
    }
}

impl Output for Printer {
    fn has_waiting(&self) -> bool {
        self.reader.as_ref().is_some_and(Reader::is_behind)
    }

    fn reader_pause(&mut self) -> Result<Option<Duration>, Error> {
        self.reader.as_mut().map_or(Ok(None), Reader::pause)
    }

    fn reset(&mut self, reason: &str, _: Gap) -> Result<(), Error> {
        self.lines().reset(reason)
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        self.lines().state(reason, view, origin.has_rows)
    }

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error> {
        self.lines().changes(batch, origin.has_rows)?;
        Ok(Intake::Accepted)
    }
}
