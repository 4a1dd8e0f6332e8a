//! What the user sees.

use std::io::{IsTerminal, Write, stderr};

use kvwatch::{BStr, PrevValue};

use super::check::Outcome;
use crate::AnyError;

/// How each watcher receives.
const WATCHERS: [(&str, &str); 6] = [
    ("key", "on a thread, with previous values"),
    ("prefix", "on a thread"),
    ("everything", "on a thread"),
    ("tokio", "in a tokio task"),
    ("slow", "began late, with a small queue"),
    ("late", "began after the end, in the middle"),
];

/// The first characters of a value.
fn short(value: &BStr) -> String {
    value.to_string().chars().take(20).collect()
}

/// Prints what each watcher received. Returns the number of watchers with a problem.
pub(super) fn report(outcomes: &[Outcome], out: &mut impl Write) -> Result<usize, AnyError> {
    writeln!(out, "\nwatcher      events    from      to")?;
    let mut wrong = 0;
    for outcome in outcomes {
        let (name, followed) = (outcome.name, &outcome.followed);
        let (first, last) = followed.span().unwrap_or_default();
        let events = followed.events.len();
        let how = WATCHERS.iter().find(|watcher| watcher.0 == name);
        let how = how.map_or("", |watcher| watcher.1);
        writeln!(out, "{name:<11}{events:>8}{first:>8}{last:>8}  {how}")?;
        if let Some(problem) = &outcome.problem {
            writeln!(out, "  {problem}")?;
            wrong += 1;
        }
    }
    for Outcome { followed, .. } in outcomes.iter().filter(|outcome| outcome.name == "key") {
        writeln!(
            out,
            "\nthe last changes of the key, {:?}:",
            followed.selector
        )?;
        for event in followed.events.iter().rev().take(3).rev() {
            let before = match event.prev_value() {
                PrevValue::Value(value) => short(value),
                _ => "nothing".to_owned(),
            };
            let after = event.value().map_or("nothing".to_owned(), short);
            writeln!(
                out,
                "  revision {}: from {before} to {after}",
                event.revision()
            )?;
        }
    }
    Ok(wrong)
}

/// A bar on a terminal, while the store loads. Nothing elsewhere.
pub(super) struct Progress {
    total: usize,
    is_shown: bool,
}

/// The width of the bar.
const WIDTH: usize = 40;

impl Progress {
    pub(super) fn new(total: usize) -> Self {
        Self {
            total,
            is_shown: stderr().is_terminal(),
        }
    }

    /// Shows that this many transactions are loaded.
    pub(super) fn show(&self, loaded: usize) {
        let filled = |loaded: usize| WIDTH * loaded / self.total;
        if self.is_shown && filled(loaded) != filled(loaded - 1) {
            eprint!("\r[{:-<WIDTH$}] {loaded}", "#".repeat(filled(loaded)));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            eprint!("\r{:width$}\r", "", width = WIDTH + 20);
        }
    }
}
