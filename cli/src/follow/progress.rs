//! The progress of a slot's load: a bar on a terminal, and elsewhere a line now and then.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use kvwatch_postgres::{Consumer, LoadProgress};

use crate::terminal::{self, Escaped, notify};

/// A shorter load logs nothing.
const FIRST_LINE: Duration = Duration::from_secs(5);
const NEXT_LINE: Duration = Duration::from_secs(15);
const BAR_WIDTH: usize = 20;

pub(crate) struct LoadReporter {
    has_bar: bool,
    /// The time of the next line, during a load.
    due: Option<Instant>,
}

impl LoadReporter {
    /// Rows on the same terminal would tear a bar.
    pub(crate) fn new(prints_rows: bool) -> Self {
        let has_bar = io::stderr().is_terminal() && !(prints_rows && io::stdout().is_terminal());
        Self { has_bar, due: None }
    }

    pub(crate) fn note_page(&mut self, consumer: &Consumer) {
        let Some(progress) = consumer.monitor().load() else {
            self.due = None;
            return terminal::erase_bar();
        };
        let now = Instant::now();
        if self.has_bar {
            let table = Escaped(progress.table.as_bytes()).to_string();
            terminal::draw_bar(&format!(
                "{table:.18} {}{}",
                bar(&progress),
                count(&progress)
            ));
        } else if *self.due.get_or_insert(now + FIRST_LINE) <= now {
            self.due = Some(now + NEXT_LINE);
            notify(format_args!(
                "loading table {}: {}",
                progress.table,
                count(&progress)
            ));
        }
    }
}

impl Drop for LoadReporter {
    fn drop(&mut self) {
        terminal::erase_bar();
    }
}

fn count(progress: &LoadProgress) -> String {
    match progress.estimated_rows {
        Some(all) => format!("{} of about {all} rows", progress.rows),
        None => format!("{} rows", progress.rows),
    }
}

fn bar(progress: &LoadProgress) -> String {
    let Some(all) = progress.estimated_rows else {
        return String::new();
    };
    let filled = progress.rows.min(all).saturating_mul(BAR_WIDTH as u64) / all.max(1);
    format!("[{:BAR_WIDTH$}] ", "#".repeat(filled as usize))
}
