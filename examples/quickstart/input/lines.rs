//! A file with one change in JSON per line: `{"tx":1,"put":"app/a","value":"1"}` or
//! `{"tx":1,"delete":"app/a"}`. Adjacent lines with the same `tx` are one transaction.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use kvwatch::Change;
use serde_json::{Map, Value};

use super::{InputError, Transaction};

const EXPECTED: &str = r#"expected {"tx":1,"put":"key","value":"text"} or {"tx":1,"delete":"key"}"#;

/// Parses a line into the number of its transaction and its change.
fn parse(line: &str) -> Result<(u64, Change), String> {
    let mut fields: Map<_, _> = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let tx = fields.remove("tx").and_then(|tx| tx.as_u64());
    let tx = tx.ok_or("tx is missing, or not a whole number")?;
    let mut text = |name| match fields.remove(name) {
        Some(Value::String(text)) => Ok(Some(text)),
        Some(Value::Null) | None => Ok(None),
        Some(_) => Err(format!("{name} is not a string")),
    };
    let change = match (text("put")?, text("value")?, text("delete")?) {
        (Some(key), Some(value), None) => Change::put(key, value),
        (None, None, Some(key)) => Change::delete(key),
        (Some(_), None, None) => return Err("a put without a value".into()),
        (None, None, None) => return Err("neither a put nor a delete".into()),
        _ => return Err("a put and a delete in one line".into()),
    };
    match fields.keys().next() {
        Some(unknown) => Err(format!("unknown field {unknown:?}")),
        None => Ok((tx, change)),
    }
}

/// The transactions of a file, after the one at position `after`. Skips empty lines.
///
/// # Errors
/// [`InputError::File`], [`InputError::Line`], and [`InputError::OtherInput`] if `after` is
/// not in the file.
pub fn read_lines(path: &Path, after: Option<&str>) -> Result<Vec<Transaction>, InputError> {
    let unreadable = |error| InputError::File {
        path: path.to_owned(),
        error,
    };
    let file = BufReader::new(File::open(path).map_err(unreadable)?);
    let mut transactions: Vec<Transaction> = Vec::new();
    let mut last = None;
    for (number, line) in file.lines().enumerate() {
        let wrong = |message| InputError::Line {
            path: path.to_owned(),
            line: number + 1,
            message,
        };
        let line = line.map_err(|error| wrong(format!("{error}; {EXPECTED}")))?;
        // Notepad starts a file with a byte order mark.
        let line = line.trim_start_matches('\u{feff}');
        if line.trim().is_empty() {
            continue;
        }
        let (tx, change) = parse(line).map_err(|error| wrong(format!("{error}; {EXPECTED}")))?;
        if let Some(last) = last.filter(|last| tx < *last) {
            let message = format!("tx {tx} after tx {last}: the numbers must not decrease");
            return Err(wrong(message));
        }
        match transactions.last_mut().filter(|_| last == Some(tx)) {
            Some(transaction) => transaction.changes.push(change),
            None => transactions.push(Transaction {
                position: format!("tx {tx}"),
                changes: vec![change],
            }),
        }
        last = Some(tx);
    }
    let Some(after) = after else {
        return Ok(transactions);
    };
    match transactions.iter().position(|tx| tx.position == after) {
        Some(at) => Ok(transactions.split_off(at + 1)),
        None => Err(InputError::OtherInput {
            position: after.to_owned(),
        }),
    }
}
