//! The command `tail`.

mod lines;
mod position;
mod stdout;

use std::fmt::Display;
use std::time::Duration;

use kvwatch::{Bookmark, EndReason, LagReason, RecvError, WatchError, WatchOptions, Watcher};
use tokio::time::timeout;

use self::lines::Lines;
use self::position::PositionFile;
use crate::args;
use crate::error::Error;
use crate::source::{Position, Retry, Source, Start};
use crate::stop::Stop;
use crate::terminal::say;

/// While only other keys change, the position is stored this often. It would otherwise drop out of the log.
const QUIET: Duration = Duration::from_secs(5);

/// Why the output leaves a watcher.
enum Break {
    Stopped,
    /// Changes are missing, and the output starts anew. It has this reason.
    Gap(String),
    /// The hub has ended, or has dropped changes that its source still has.
    Reopen,
}

struct Tail {
    lines: Lines,
    file: Option<PositionFile>,
    /// Everything up to here is in the output.
    position: Option<Position>,
    has_state: bool,
    stop: Stop,
}

pub(crate) async fn run(args: args::Tail, stop: Stop) -> Result<(), Error> {
    if args.position.is_some() && stdout::is_discarded() {
        let reason = "the output is closed or /dev/null, so --position would skip changes";
        return Err(format!("{reason}: send the output to a file or a pipe").into());
    }
    let file = args.position.map(PositionFile::open).transpose()?;
    let after = file.as_ref().and_then(PositionFile::position);
    let is_durable = file.is_some();
    let mut opened = stop
        .or(Source::open(&args.keys, Start { after, is_durable }))
        .await;
    let mut tail = Tail {
        lines: Lines::new(),
        file,
        position: after,
        has_state: args.state,
        stop,
    };
    if let Some(Ok(_)) = opened {
        tail.lines.start(is_durable)?;
    }
    while let Some(source) = opened.take().transpose()? {
        if let Some(file) = &tail.file {
            file.check_keys(&source.selector)?;
        }
        if let Break::Reopen = tail.follow(&source).await? {
            drop(source);
            let start = Start {
                after: tail.position,
                is_durable,
            };
            opened = tail.stop.or(Source::reopen(&args.keys, start)).await;
        }
    }
    Ok(())
}

impl Tail {
    /// Prints the changes of one hub, until the user stops or the source must be opened again.
    async fn follow(&mut self, source: &Source) -> Result<Break, Error> {
        let first = self.position.map(|position| position.bookmark);
        let (mut after, mut gap) = match self.file.as_ref().is_some_and(PositionFile::is_torn) {
            true => (None, Some("the last state is incomplete".to_owned())),
            false => (first, None),
        };
        loop {
            if after.is_none() && self.has_state {
                let retry = self.position.map_or(Retry::Never, |_| Retry::Always);
                let Some(state) = self.stop.or(source.mirror(retry)).await else {
                    return Ok(Break::Stopped);
                };
                let Some(view) = state?.mirror.view() else {
                    return Ok(Break::Reopen);
                };
                let reason = gap.take().unwrap_or_else(|| "the start".to_owned());
                if let Some(file) = &mut self.file {
                    file.tear(&source.selector)?;
                }
                self.lines.state(&reason, &view, source.has_rows)?;
                after = Some(view.bookmark());
            }
            let options = after.map_or_else(WatchOptions::new, |it| WatchOptions::new().after(it));
            let end = match source.hub.watch_with(source.selector.clone(), options) {
                Ok(watcher) => {
                    // The watch exists, so a consumer that reads its data again now misses nothing.
                    if let Some(reason) = gap.take() {
                        self.lines.reset(&reason)?;
                    }
                    self.print(source, watcher, first).await?
                }
                Err(WatchError::Closed(_)) => Break::Reopen,
                Err(WatchError::Compacted { .. }) => Break::Gap(missing(source.why_removed())),
                Err(WatchError::OtherEpoch { .. } | WatchError::RolledBack { .. }) => {
                    Break::Gap(missing(source.why_diverged()))
                }
                Err(error) => return Err(error.to_string().into()),
            };
            let Break::Gap(reason) = end else {
                return Ok(end);
            };
            (after, gap) = (None, Some(reason));
        }
    }

    /// Prints the changes of one watcher. The source was opened at the bookmark `first`.
    async fn print(
        &mut self,
        source: &Source,
        mut watcher: Watcher,
        first: Option<Bookmark>,
    ) -> Result<Break, Error> {
        self.advance(source, watcher.bookmark())?;
        say(format_args!(
            "watching from revision {}",
            watcher.start_revision()
        ));
        loop {
            let next = self.stop.or(timeout(QUIET, watcher.recv_batch_async()));
            match next.await {
                None => return Ok(Break::Stopped),
                Some(Err(_quiet)) => {}
                Some(Ok(Ok(batch))) => self.lines.changes(&batch, source.has_rows)?,
                Some(Ok(Err(RecvError::Lagged(lag)))) => {
                    // The output was too slow for the local history. Each new attempt must make progress.
                    let has_moved = self.position.map(|it| it.bookmark) != first;
                    if lag.reason == LagReason::Removed && source.is_remote() && has_moved {
                        return Ok(Break::Reopen);
                    }
                    let reason = match lag.reason {
                        LagReason::Removed | LagReason::Lost => missing(source.why_removed()),
                        other => missing(other),
                    };
                    if self.has_state {
                        return Ok(Break::Gap(reason));
                    }
                    self.lines.reset(&reason)?;
                }
                Some(Ok(Err(RecvError::Closed(EndReason::SourceReset)))) => {
                    return Ok(Break::Reopen);
                }
                Some(Ok(Err(ended))) => {
                    return Err(source.problem().unwrap_or_else(|| ended.to_string()).into());
                }
            }
            self.advance(source, watcher.bookmark())?;
        }
    }

    /// Records that the output has everything up to the bookmark.
    fn advance(&mut self, source: &Source, bookmark: Bookmark) -> Result<(), Error> {
        let position = *self.position.insert(source.position(bookmark));
        match &mut self.file {
            Some(file) if file.is_torn() || file.position() != Some(position) => {
                // No stored position may be ahead of the lines.
                stdout::sync().map_err(Error::output)?;
                file.store(position, &source.selector)
            }
            _ => Ok(()),
        }
    }
}

fn missing(cause: impl Display) -> String {
    format!("changes are missing, because {cause}")
}
