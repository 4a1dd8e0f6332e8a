//! The text files that options name.

use std::io::ErrorKind;
use std::path::Path;

/// Reads a file that has `what`. An error names the file and the remedy.
pub(crate) fn read(path: &Path, what: &str) -> Result<String, String> {
    kvwatch_http::text_file::read(path, usize::MAX).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::InvalidData => ": save it as UTF-8",
            ErrorKind::IsADirectory => ": name the file in it",
            _ => "",
        };
        format!("cannot read {what} in {}: {error}{remedy}", path.display())
    })
}
