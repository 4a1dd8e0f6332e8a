//! The results: a table as text and Markdown, all readings as JSON, and plots.

mod json;
mod loaded;
mod page;
mod plots;
mod summary;
mod sweep;
mod table;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use crate::machine::Machine;
use crate::peers::Peers;
use crate::row::Row;
pub(crate) use summary::SUMMARY_RUNS;

/// The rows of all groups.
#[derive(Debug)]
pub(crate) struct Report {
    rows: Vec<Row>,
    rounds: usize,
    quick: bool,
    machine: String,
}

impl Report {
    pub(crate) fn new(rows: Vec<Row>, rounds: usize, quick: bool, machine: &Machine) -> Self {
        let warning = if quick {
            " This was a quick run: its figures do not count."
        } else {
            ""
        };
        Self {
            rows,
            rounds,
            quick,
            machine: machine.describe() + warning,
        }
    }

    /// The table, with aligned columns so that it reads as plain text too.
    pub(crate) fn markdown(&self, peers: &Peers) -> String {
        format!(
            "Medians over the rounds, in which the peers of a row took turns, on {}\n\n{}{}",
            self.machine,
            table::markdown(&self.rows, peers),
            sweep::means(&self.rows)
        )
    }

    /// Writes the table, the readings and the plots into a folder, and returns the files' paths.
    ///
    /// # Errors
    /// Names the path that could not be written, and the cause.
    pub(crate) fn write(&self, peers: &Peers, folder: &Path) -> Result<Vec<PathBuf>, String> {
        let readings = json::render(&self.rows, self.rounds, self.quick);
        let mut files = plots::render(&self.rows)?;
        files.push(("bench.md".to_owned(), self.markdown(peers)));
        if self.rows.iter().any(|row| row.cell.is_some()) {
            files.push(("sweep.md".to_owned(), sweep::section(&self.rows)));
        }
        files.push(("bench.json".to_owned(), readings));
        write_all(folder, files)
    }

    /// The rows that matter most, each beside its best peer.
    pub(crate) fn summary(&self) -> String {
        page::summary(&self.rows, self.rounds, &self.machine)
    }

    /// Replaces the summary in the [page](page) of a folder and in the README above it, and returns their paths.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub(crate) fn write_summary(&self, folder: &Path) -> Result<Vec<PathBuf>, String> {
        let speed = page::speed(&self.rows, &self.machine);
        let sections = [
            (page::FILE, page::SUMMARY_HEADING, self.summary()),
            (page::README, page::README_HEADING, speed),
        ];
        let files = sections.map(|(file, heading, text)| {
            let before = fs::read_to_string(folder.join(file)).unwrap_or_default();
            (file.to_owned(), page::with_section(&before, heading, &text))
        });
        write_all(folder, files.into())
    }

    /// Writes the appendix with its plots below a folder, and returns the files' paths.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub(crate) fn write_appendix(&self, folder: &Path) -> Result<Vec<PathBuf>, String> {
        let mut files = plots::render(&self.rows)?;
        for (name, _) in &mut files {
            name.insert_str(0, "bench-");
        }
        let plots: Vec<&str> = files.iter().map(|file| &*file.0).collect();
        let appendix = page::appendix(&self.rows, &plots, self.rounds, &self.machine);
        files.push((page::APPENDIX.to_owned(), appendix));
        write_all(&folder.join(page::APPENDIX_DIRECTORY), files)
    }
}

/// Writes files, given by name and content, into a folder.
fn write_all(folder: &Path, files: Vec<(String, String)>) -> Result<Vec<PathBuf>, String> {
    let failed =
        |path: &Path, error: std::io::Error| format!("cannot write {}: {error}", path.display());
    fs::create_dir_all(folder).map_err(|error| failed(folder, error))?;
    let mut written = Vec::new();
    for (name, content) in files {
        let path = folder.join(name);
        fs::write(&path, content).map_err(|error| failed(&path, error))?;
        written.push(path);
    }
    Ok(written)
}
