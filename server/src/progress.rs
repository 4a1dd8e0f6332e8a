//! The line on a terminal that shows how far a long command is.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_millis(250);

/// The progress of a command. The default shows nothing. Dropping it clears the line.
#[derive(Default)]
pub(crate) struct Progress(Option<Arc<Line>>);

struct Line {
    start: Instant,
    /// The name of the step and its amount of work. `None` while nothing is shown.
    step: Mutex<Option<(&'static str, Option<u64>)>>,
    done: AtomicU64,
}

impl Progress {
    /// Shows progress on the standard error stream, if that is a terminal.
    pub(crate) fn on_terminal() -> Self {
        if !io::stderr().is_terminal() {
            return Self::default();
        }
        let line = Arc::new(Line {
            start: Instant::now(),
            step: Mutex::default(),
            done: AtomicU64::new(0),
        });
        let shown = Arc::downgrade(&line);
        // Without the thread, only the steps are shown.
        drop(thread::Builder::new().spawn(move || {
            while shown.upgrade().map(|line| line.draw()).is_some() {
                thread::sleep(INTERVAL);
            }
        }));
        Self(Some(line))
    }

    /// Begins the next step. A step with an unknown amount of work shows only the time.
    pub(crate) fn begin(&self, step: &'static str, total: Option<u64>) {
        if let Some(line) = &self.0 {
            line.done.store(0, Ordering::Relaxed);
            *line.step.lock() = Some((step, total));
            line.draw();
        }
    }

    /// Counts finished work.
    pub(crate) fn advance(&self, amount: u64) {
        if let Some(line) = &self.0 {
            line.done.fetch_add(amount, Ordering::Relaxed);
        }
    }
}

impl Line {
    fn draw(&self) {
        let step = self.step.lock();
        let Some((name, total)) = *step else {
            return;
        };
        let seconds = self.start.elapsed().as_secs();
        let done = self.done.load(Ordering::Relaxed);
        let percent = total.and_then(|total| (100 * done.min(total)).checked_div(total));
        show(&match percent {
            Some(percent) => format!("[{seconds} s] {name}: {percent}%"),
            None => format!("[{seconds} s] {name}"),
        });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(line) = &self.0 {
            *line.step.lock() = None;
            show("");
        }
    }
}

/// Overwrites the line, and leaves the cursor at its start for messages of the log.
fn show(text: &str) {
    drop(io::stderr().write_all(format!("{text:<48}\r").as_bytes()));
}
