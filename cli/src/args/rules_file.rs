//! The file of `--rules`. Each line is a flag, and has that flag's parser.

use kvwatch_http::text_file;

use super::keys::Keys;
use super::{columns, rules};
use crate::error::Error;

const MAX_BYTES: usize = 1 << 20;

/// Adds the lines of each file to the flags.
pub(super) fn load(keys: &mut Keys) -> Result<(), Error> {
    for path in keys.rules.files.clone() {
        let unreadable = |error| {
            format!(
                "--rules {}: {error}: check the path, and save the file as UTF-8",
                path.display()
            )
        };
        // A file without a last line end leaves the mark of the next one within a line.
        let text = text_file::read(&path, MAX_BYTES)
            .map_err(unreadable)?
            .replace('\u{feff}', "");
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
                    "{place}: start each line with grant, public, require, where, columns, key, set, alias or #"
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
        "public" => &mut keys.rules.grants.push_mut(rules::public(value)?).label,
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
