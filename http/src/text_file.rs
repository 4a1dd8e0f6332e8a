//! Text files, as people's editors and shells save them.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

/// Reads a file and [decodes](decode) it.
pub fn read(path: &Path, max_bytes: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take((max_bytes as u64).saturating_add(1))
        .read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        let reason = format!("it has more than {max_bytes} bytes");
        return Err(io::Error::other(reason));
    }
    decode(&bytes).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "it is no text in UTF-8"))
}

/// Decodes UTF-8, or UTF-16 after a byte order mark. The text has no mark at the start of a line, and `\n` for every
/// line end. Returns `None` for invalid bytes, because replacing them could make two passwords equal.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, has_errors) = decode_lines(bytes);
    (!has_errors).then_some(text)
}

/// Like [`decode`], but replaces invalid bytes. This suits PEM, whose comments may have any encoding.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode_lines(bytes).0
}

fn decode_lines(bytes: &[u8]) -> (String, bool) {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    // With lone carriage returns, a comment would swallow the lines that restrict a rule.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // `cat` leaves the mark of each file that it joins.
    let lines = text.split_inclusive('\n');
    let lines = lines.map(|line| line.trim_start_matches('\u{feff}'));
    (lines.collect(), has_errors)
}
