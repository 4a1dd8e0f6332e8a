//! The command `tail`.

mod stdout;

use std::cell::RefCell;
use std::io::{self, BufWriter, IsTerminal as _, Stdout};

use kvwatch::mirror::View;
use kvwatch::{Batch, Selector};

use crate::args::Tail;
use crate::error::Error;
use crate::follow::{Intake, Lines, Mode, Output, PositionFile, Progress, follow};
use crate::os::stop::Stop;

/// The standard output. Lines have taken effect once they are written.
struct Printer {
    lines: Lines<BufWriter<Stdout>>,
    file: Option<PositionFile>,
}

pub(crate) async fn run(
    Tail {
        follow: mut args,
        once,
    }: Tail,
    stop: Stop,
) -> Result<(), Error> {
    if args.position.is_some() && stdout::is_discarded() {
        let reason = "the output is closed or /dev/null, so --position would skip changes";
        return Err(format!("{reason}: send the output to a file or a pipe").into());
    }
    args.state |= once && args.position.is_none();
    let file = args.position.clone().map(PositionFile::open).transpose()?;
    let is_terminal = io::stdout().is_terminal();
    let out = BufWriter::with_capacity(64 << 10, io::stdout());
    let mut lines = Lines::new(out, is_terminal, &args);
    // A line that an earlier run has torn must not swallow the first line of this run.
    // A full pipe blocks here. An open source would meanwhile push its backlog out of the local history.
    match stdout::is_torn() {
        Some(true) => lines.mark("")?,
        // Unlike an empty line, this one is valid JSON if nothing was torn.
        None if file.is_some() && !is_terminal => lines.mark(r#"{"type":"start"}"#)?,
        _ => {}
    }
    let printer = RefCell::new(Printer { lines, file });
    let mode = if once { Mode::Once } else { Mode::Tail };
    tokio::select! {
        biased;
        () = stdout::closed() => Err(Error::ClosedPipe),
        result = follow(&args, mode, &printer, stop) => result,
    }
}

impl Output for Printer {
    fn file(&self) -> Option<&PositionFile> {
        self.file.as_ref()
    }

    fn reset(&mut self, reason: &str) -> Result<(), Error> {
        self.lines.reset(reason)
    }

    fn state(&mut self, reason: &str, view: &View, has_rows: bool) -> Result<(), Error> {
        self.lines.state(reason, view, has_rows)
    }

    fn changes(&mut self, batch: &Batch<'_>, has_rows: bool) -> Result<Intake, Error> {
        self.lines.changes(batch, has_rows)?;
        Ok(Intake::Accepted)
    }

    fn record(&mut self, progress: Progress, keys: &Selector) -> Result<(), Error> {
        match &mut self.file {
            Some(file) if !file.has(&progress, keys) => {
                // No stored position may be ahead of the lines.
                stdout::sync().map_err(Error::output)?;
                file.store(progress, keys)
            }
            _ => Ok(()),
        }
    }
}
