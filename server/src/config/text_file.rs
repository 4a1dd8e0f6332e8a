//! Text files, as people's editors save them.

use std::io::ErrorKind;
use std::path::Path;

/// Reads a file that has `what`, without a byte order mark, and with `\n` for every line end.
///
/// # Errors
/// If it cannot be read, or is not UTF-8.
pub(crate) fn read(path: &Path, what: &str) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::InvalidData => ": save it as UTF-8",
            ErrorKind::IsADirectory => ": name the file in it",
            _ => "",
        };
        format!("cannot read {what} in {}: {error}{remedy}", path.display())
    })?;
    let text = text.trim_start_matches('\u{feff}');
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
