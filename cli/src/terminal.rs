//! Text for people. Keys, values and table names may have any bytes, and must not control the terminal.

use std::fmt::{self, Display, Write as _};
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use crate::error::Error;

static IS_QUIET: AtomicBool = AtomicBool::new(false);
/// At least the columns that a bar takes on the last line.
static BAR_LENGTH: AtomicUsize = AtomicUsize::new(0);

/// Displays bytes as one line, with escapes for control characters and for bytes that are not UTF-8.
pub(crate) struct Escaped<'a>(pub(crate) &'a [u8]);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                match character.is_control() || changes_layout(character) {
                    true => character.escape_default().fmt(f)?,
                    false => f.write_char(character)?,
                }
            }
            chunk.invalid().escape_ascii().fmt(f)?;
        }
        Ok(())
    }
}

/// Whether the character breaks the line, reverses the text around it, or is an invisible byte order mark.
fn changes_layout(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
    )
}

/// Writes a message to the standard error, which may be closed.
pub(crate) fn say(message: impl Display) {
    say_with_lines(message, &[]);
}

/// Like [`say`], with further lines. They have no prefix, so that the user can copy them.
pub(crate) fn say_with_lines(message: impl Display, lines: &[String]) {
    erase_bar();
    let mut text = format!("kvwatch: {}\n", Escaped(message.to_string().as_bytes()));
    text.extend(
        lines
            .iter()
            .map(|line| format!("{}\n", Escaped(line.as_bytes()))),
    );
    let _closed = io::stderr().write_all(text.as_bytes());
}

/// Like [`say`], for a message that is neither a warning nor an error. `--quiet` leaves it out.
pub(crate) fn notify(message: impl Display) {
    if !IS_QUIET.load(Relaxed) {
        say(message);
    }
}

/// Replaces the last line of a terminal. `--quiet` leaves it out.
pub(crate) fn draw_bar(text: &str) {
    if !IS_QUIET.load(Relaxed) {
        let earlier = BAR_LENGTH.swap(text.len(), Relaxed);
        let _closed = io::stderr().write_all(format!("\r{text:earlier$} ").as_bytes());
    }
}

pub(crate) fn erase_bar() {
    let length = BAR_LENGTH.swap(0, Relaxed);
    if length > 0 {
        let _closed = io::stderr().write_all(format!("\r{:length$}\r", "").as_bytes());
    }
}

pub(crate) fn set_quiet(is_quiet: bool) {
    IS_QUIET.store(is_quiet, Relaxed);
}

/// Writes a line to the standard output.
pub(crate) fn print(line: &str) -> Result<(), Error> {
    writeln!(io::stdout(), "{}", Escaped(line.as_bytes())).map_err(Error::output)
}

/// Quotes a word for a command that the user may copy into a shell.
pub(crate) fn quote(word: impl Display) -> String {
    let word = word.to_string();
    let is_plain = |character: char| character.is_alphanumeric() || "_-./,".contains(character);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_what_controls_a_terminal() {
        let text = "\x1b[2J\n\u{9b}\u{202e} \"世\" हिंदी";
        let expected = r#"\u{1b}[2J\n\u{9b}\u{202e} "世" हिंदी\xff"#;
        let bytes = [text.as_bytes(), b"\xff"].concat();
        assert_eq!(Escaped(&bytes).to_string(), expected);
    }

    #[test]
    fn quotes_words_for_a_shell() {
        assert_eq!(quote("data/app.db"), "data/app.db");
        assert_eq!(quote("ann's $db"), r"'ann'\''s $db'");
    }
}
