//! The words of the command line as settings.

use std::ffi::OsString;

use super::names::Names;
use super::setting::{Origin, Setting};

/// Takes the known flags out of a command line. Returns the program's name and the other words too, which clap
/// refuses or answers.
///
/// As with etcd, one dash before a long name is enough.
pub(super) fn read(words: Vec<OsString>, names: &Names<'_>) -> (Vec<OsString>, Vec<Setting>) {
    let mut words = words.into_iter().peekable();
    let mut others: Vec<OsString> = words.next().into_iter().collect();
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let Some((name, value)) = flag(&word, names) else {
            others.push(word);
            continue;
        };
        let place = format!("--{name}");
        // A flag that lacks its value must not swallow the next flag, which may restrict access.
        let is_value = |next: &OsString| names.takes_value(&name) && flag(next, names).is_none();
        let value = value.or_else(|| words.next_if(is_value));
        settings.push(Setting {
            name,
            value,
            origin: Origin::CommandLine,
            place,
        });
    }
    (others, settings)
}

/// The name and the value in a word, if the name is known.
fn flag(word: &OsString, names: &Names<'_>) -> Option<(String, Option<OsString>)> {
    // A path may be in no encoding.
    let word = word.to_str()?;
    let (text, value) = match word.split_once('=') {
        Some((name, value)) => (name, Some(value.into())),
        None => (word, None),
    };
    let name = text.strip_prefix("--").or_else(|| text.strip_prefix('-'))?;
    let is_long = name.len() > 1 && names.knows(name);
    is_long.then(|| (name.to_owned(), value))
}
