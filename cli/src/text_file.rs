//! Text files, as people's editors and shells save them.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Reads UTF-8 or UTF-16. The text has no byte order mark at the start of a line, and `\n` for every line end.
pub(crate) fn read(path: &Path, max_bytes: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(max_bytes as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(io::Error::other(format!(
            "it has more than {max_bytes} bytes"
        )));
    }
    decode(bytes).ok_or_else(|| io::Error::other("it is no text in UTF-8"))
}

/// Converts the content of a file as [`read`] does.
pub(crate) fn decode(bytes: Vec<u8>) -> Option<String> {
    let utf16 = |units: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&Vec::from_iter(
            units.as_chunks().0.iter().copied().map(unit),
        ))
        .ok()
    };
    // Windows PowerShell writes UTF-16.
    let text = match &bytes[..] {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes)?,
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).ok()?,
    };
    // With lone carriage returns, a comment would swallow the lines that restrict a rule.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // `cat` leaves the mark of each file that it joins.
    Some(
        text.split_inclusive('\n')
            .map(|line| line.trim_start_matches('\u{feff}'))
            .collect(),
    )
}
