//! The file of `--rules`. Each line is a flag, and has that flag's parser.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use super::keys::Keys;
use super::{columns, rules};
use crate::error::Error;

const MAX_BYTES: u64 = 1 << 20;

/// Adds the lines of each file to the flags.
pub(super) fn load(keys: &mut Keys) -> Result<(), Error> {
    for path in keys.rules.files.clone() {
        let text = read(&path).map_err(|error| format!("--rules {}: {error}", path.display()))?;
        let mut lines = (1..)
            .zip(text.lines().map(without_comment))
            .filter(|(_, line)| !line.is_empty())
            .peekable();
        if lines.peek().is_none() {
            return Err(format!(
                "--rules {}: it has no rule: write one, such as `grant todos.user_id=token.sub`",
                path.display()
            )
            .into());
        }
        for (number, line) in lines {
            let place = format!("{}:{number}", path.display());
            add(line, &place, keys).map_err(|reason| match reason {
                // The file may be another one, with secrets.
                None => format!(
                    "{place}: start each line with grant, require, where, columns, key, set, alias or #"
                ),
                Some(reason) => format!("{place}: {line}: {reason}"),
            })?;
        }
    }
    if !keys.rules.grants.is_empty() && !keys.prefixes.is_empty() {
        return Err("rules serve whole tables: leave out --prefix".into());
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!(
            "it has more than {MAX_BYTES} bytes: check the path"
        )));
    }
    let utf16 = |units: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&Vec::from_iter(
            units.as_chunks().0.iter().copied().map(unit),
        ))
        .ok()
    };
    // Windows PowerShell writes UTF-16.
    let text = match &bytes[..] {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    let text =
        text.ok_or_else(|| io::Error::other("it is no text in UTF-8: save it with that encoding"))?;
    // With lone carriage returns, a comment would swallow the lines that restrict a rule.
    Ok(text
        .replace('\u{feff}', "")
        .replace("\r\n", "\n")
        .replace('\r', "\n"))
}

/// Also drops the backslash of a line that was copied from a shell script.
fn without_comment(line: &str) -> &str {
    let mut starts = [0].into_iter().chain(rules::word_starts(line));
    let end = starts.find(|start| line[*start..].starts_with('#'));
    let line = line[..end.unwrap_or(line.len())].trim();
    line.strip_suffix(" \\").unwrap_or(line).trim_end()
}

/// Adds one line. The error is `None` if the line names no flag.
fn add(line: &str, place: &str, keys: &mut Keys) -> Result<(), Option<String>> {
    let line = line.trim_start_matches('-');
    let (flag, value) = line
        .split_once(|character: char| character.is_whitespace() || character == '=')
        .unwrap_or((line, ""));
    let value = without_shell_quotes(value.trim());
    let label = match &*flag.to_ascii_lowercase() {
        "grant" => &mut keys.rules.grants.push_mut(rules::rule(value)?).label,
        "require" => {
            &mut keys
                .rules
                .requirements
                .push_mut(rules::requirement(value)?)
                .label
        }
        "alias" => &mut keys.rules.aliases.push_mut(rules::alias(value)?).label,
        "set" => &mut keys.rules.sets.push_mut(rules::set(value)?).label,
        "where" => &mut keys.conditions.push_mut(rules::test(value)?).label,
        "key" => &mut keys.key_columns.push_mut(columns::key(value)?).label,
        "columns" => {
            &mut keys
                .columns
                .push_mut(columns::shown(value).map_err(str::to_owned)?)
                .label
        }
        _ => return Err(None),
    };
    label.place = Some(place.to_owned());
    Ok(())
}

/// Removes quotes around a whole value. Double quotes around a plain name are PostgreSQL's.
fn without_shell_quotes(value: &str) -> &str {
    let inner = |mark| {
        value
            .strip_prefix(mark)?
            .strip_suffix(mark)
            .filter(|inner| !inner.contains(mark))
    };
    let double = || inner('"').filter(|inner| inner.contains(['=', '.']) || inner.contains(" if "));
    inner('\'').or_else(double).unwrap_or(value)
}
