//! The parameters `rows` of a request.

use kvwatch::Selector;
use kvwatch_http::terms::Terms;
use kvwatch_rows::schema::{Column, Kind};
use kvwatch_rows::{RowKey, table};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::claim::Tables;
use crate::database::find_column;
use crate::rules::{TableNames, Window, Windows, intersect};
use crate::source::Origin;

/// Each window costs a pass over its keys.
const MAX_WINDOWS: usize = 32;
const MAX_LAST: usize = 10_000;

const EXAMPLE: &str =
    r#"write {"table":"todos","where":{"user_id":7}}, or {"table":"todos","last":50}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rows {
    table: String,
    #[serde(default)]
    r#where: Map<String, Value>,
    last: Option<usize>,
}

/// Adds the parameters `rows` of a query to the terms of its grant.
pub(super) fn read(
    query: &str,
    tables: &Tables<'_>,
    origin: &Origin,
    terms: &mut Terms,
) -> Result<(), String> {
    let mut whole = Vec::new();
    let mut windows = Vec::new();
    for text in query
        .split('&')
        .filter_map(|pair| pair.strip_prefix("rows="))
    {
        let json = Vec::from_iter(percent_decode_str(&text.replace('+', " ")));
        let rows: Rows =
            serde_json::from_slice(&json).map_err(|error| format!("{error}: {EXAMPLE}"))?;
        let prefix = prefix(&rows, tables, origin, terms)?;
        match rows.last {
            None => whole.push(Selector::prefix(prefix)),
            Some(_) if windows.len() == MAX_WINDOWS => {
                return Err(format!(
                    "a request may have `last` at most {MAX_WINDOWS} times: select fewer lists"
                ));
            }
            Some(last @ 1..=MAX_LAST) => windows.push(Window::new(prefix, last)),
            Some(_) => {
                return Err(format!(
                    "`last` must be from 1 to {MAX_LAST}: load older rows through your own API"
                ));
            }
        }
    }
    terms.rows = (!whole.is_empty()).then(|| Selector::any(whole));
    if !windows.is_empty() {
        let windows = Windows(windows);
        terms.extra_bytes += windows.bytes();
        terms.windows = Some(Box::new(windows));
    }
    Ok(())
}

fn prefix(
    rows: &Rows,
    tables: &Tables<'_>,
    origin: &Origin,
    terms: &Terms,
) -> Result<Vec<u8>, String> {
    let whole_table = || RowKey::new(TableNames::new(&origin.selector).spell(&rows.table));
    // An error would tell a visitor about the columns of a private table.
    let public = terms.lease.as_ref().filter(|_| terms.is_visitor);
    if public.is_some_and(|lease| !lease.announced().covers(&whole_table().prefix())) {
        return Ok(whole_table().to_bytes().into());
    }
    let key = if rows.r#where.is_empty() && rows.last.is_some() {
        whole_table()
    } else {
        tables.requested(&rows.table, &rows.r#where)?
    };
    if rows.last.is_some() {
        check_order(&key, origin)?;
    }
    let separator = if key.is_empty() { "" } else { "," };
    Ok([&key.to_bytes(), separator.as_bytes()].concat())
}

/// Refuses a window unless the columns that follow these ones in keys sort as their values do.
fn check_order(start: &RowKey, origin: &Origin) -> Result<(), String> {
    let no_types = "`last` needs the types of the columns: connect to a server that follows the database itself";
    let name = start.table();
    let columns = origin.columns(name).ok_or(no_types)?;
    if intersect(&table(name), &origin.selector).is_none() {
        // The grant refuses or ignores it, as without `last`.
        return Ok(());
    }
    let leading = origin
        .keyed
        .iter()
        .filter(|keyed| keyed.table == name)
        .flat_map(|keyed| &keyed.columns);
    let leading =
        leading.filter_map(|(name, _)| find_column(&columns, name, |column| &column.name));
    let fixed = Vec::from_iter(leading.clone().take(start.len()));
    let mut in_keys = leading.chain(columns.iter().filter(|column| column.in_key.is_some()));
    match in_keys.find(|column| !fixed.contains(column) && !is_ordered(column)) {
        None => Ok(()),
        Some(Column {
            name, type_name, ..
        }) => Err(format!(
            "`last` cannot order by the column {name:?}, because keys have its type {type_name} as text: name it in `where`, or \
             give the table a key of integers, times or text"
        )),
    }
}

/// Rows have most types of PostgreSQL as text, with times in UTC.
fn is_ordered(column: &Column) -> bool {
    let name = &*column.type_name;
    let is_time =
        name == "date" || name == "time without time zone" || name.starts_with("timestamp ");
    let is_text = ["char", "clob", "text"]
        .iter()
        .any(|part| name.contains(part));
    let is_scalar = column.labels.is_empty() && column.element.is_none();
    column.kind != Kind::Text || (is_scalar && (is_time || is_text))
}
