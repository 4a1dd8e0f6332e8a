//! The served keys, for the live page.

use std::path::Path;
use std::vec;

use axum::http::HeaderMap;
use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::source::{Freshness, SourceMirror};
use kvwatch::{EventRef, Hub, Revision};
use kvwatch_http::page::{KEYS, Keys, Part, Refusal, Row, Store};
use kvwatch_rows::encoding::table_prefix;

use super::access::Access;
use super::search;
use crate::rules::table_name;
use crate::source::{Handle, Origin};

/// The most keys in one message.
const PART: usize = 1000;

pub(super) struct Served {
    pub(super) handle: Handle,
    pub(super) access: Access,
    pub(super) name: String,
}

impl Served {
    fn put(&self, key: &[u8], value: &[u8], revision: Revision) -> Row {
        if self.handle.origin().has_rows {
            Row::columns(key, value, revision)
        } else {
            Row::put(key, value, revision, 0)
        }
    }
}

impl Store for Served {
    type Viewer = ();
    /// The remaining keys, with their values and revisions. They share the bytes of the mirror.
    type Cursor = vec::IntoIter<(Bytes, Bytes, Revision)>;

    fn hub(&self) -> Hub {
        self.handle.source.hub()
    }

    async fn log_in(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        self.access.admit_to_page(headers)
    }

    async fn admit(&self, headers: &HeaderMap, _: &Bytes) -> Result<(), Refusal> {
        self.log_in(headers).await
    }

    async fn check(&self, (): &()) -> Result<(), Refusal> {
        Ok(())
    }

    fn prefixes(&self, search: &Bytes) -> Vec<Bytes> {
        if self.handle.origin().has_rows {
            return search::prefixes(search);
        }
        vec![search.clone()]
    }

    fn finds(&self, search: &[u8], key: &[u8]) -> bool {
        key.starts_with(search) || (self.handle.origin().has_rows && search::finds(search, key))
    }

    async fn begin(&self, search: &Bytes) -> Result<Keys<Self::Cursor>, Refusal> {
        let origin = self.handle.origin();
        let view = current_state(&origin).await?;
        let prefixes = self.prefixes(search);
        let keys = prefixes.iter().flat_map(|prefix| view.prefix(prefix));
        // The mirror also lists the rows of each group.
        let mut keys =
            keys.filter(|(key, _)| origin.selector.matches(key) && self.finds(search, key));
        let first = keys.by_ref().take(KEYS + 1).filter_map(|(key, value)| {
            Some((key.clone(), value.clone(), view.entry(key)?.revision()))
        });
        let first: Vec<_> = first.collect();
        Ok(Keys {
            bookmark: view.bookmark(),
            count: (first.len() + keys.count()) as u64,
            cursor: first.into_iter(),
        })
    }

    async fn read(&self, mut keys: Self::Cursor) -> Result<Option<Part<Self::Cursor>>, Refusal> {
        let part = keys.by_ref().take(PART);
        let rows = part.map(|(key, value, revision)| self.put(&key, &value, revision));
        let rows = rows.collect();
        let rest = (keys.len() > 0).then_some(keys);
        Ok(Some(Part { rows, rest }))
    }

    async fn get(&self, key: &Bytes) -> Result<Option<Row>, Refusal> {
        let origin = self.handle.origin();
        let view = current_state(&origin).await?;
        // The mirror also has keys that are not served.
        let entry = view.entry(key).filter(|_| origin.selector.matches(key));
        Ok(entry.map(|entry| {
            if origin.has_rows {
                Row::column_details(key, entry.value(), entry.revision())
            } else {
                Row::details(key, entry.value(), entry.revision(), 0)
            }
        }))
    }

    fn row(&self, event: EventRef<'_>) -> Option<Row> {
        let key = event.key();
        // The log of a database also has the tables that other programs follow.
        self.handle
            .origin()
            .selector
            .matches(key)
            .then(|| match event.value() {
                Some(value) => self.put(key, value, event.revision()),
                None => Row::delete(key),
            })
    }

    fn describe(&self) -> (String, bool) {
        (self.name.clone(), self.handle.origin().has_rows)
    }

    fn tables(&self) -> Vec<(String, Vec<String>)> {
        let origin = self.handle.origin();
        let names = origin
            .selector
            .parts()
            .filter_map(table_name)
            .filter(|_| origin.has_rows);
        let mut tables = Vec::from_iter(names.map(|name| describe_keys(&origin, &name)));
        tables.dedup();
        tables
    }

    fn problems(&self) -> Vec<String> {
        let status = self
            .handle
            .origin()
            .mirror()
            .as_ref()
            .map(SourceMirror::status);
        Vec::from_iter(status.and_then(|status| {
            status
                .error()
                .map(|error| format!("the source is not live: {error}"))
        }))
    }

    fn freshness(&self) -> Option<Freshness> {
        self.handle.origin().mirror()?.freshness()
    }
}

/// A table's prefix, and the columns of `--key` and of its primary key. A relay knows no primary key, and names no columns.
fn describe_keys(origin: &Origin, table: &str) -> (String, Vec<String>) {
    let prefix = String::from_utf8_lossy(&table_prefix(table)).into_owned();
    let mut primary = origin.columns(table).unwrap_or_default().to_vec();
    primary.retain(|column| column.in_key.is_some());
    primary.sort_by_key(|column| column.in_key);
    let keyed = origin.keyed.iter().filter(|keyed| keyed.table == table);
    let leading = keyed.flat_map(|keyed| keyed.columns.iter().map(|(name, _)| name.clone()));
    let columns = leading.chain(primary.iter().map(|column| column.name.clone()));
    (prefix, columns.filter(|_| !primary.is_empty()).collect())
}

async fn current_state(origin: &Origin) -> Result<View, Refusal> {
    // An older state could lie before the lag that the page has just met.
    let state = origin.state(|_| true).await;
    let state = state.map_err(|error| Refusal::Closed(error.to_string()))?;
    state.ok_or_else(|| Refusal::Closed("the source is opened again".to_owned()))
}

/// Names a source without its directory, its login and its parameters.
pub(super) fn name(source: &Path) -> String {
    let text = source.to_string_lossy();
    let Some((scheme, rest)) = text.trim().split_once("://") else {
        let file = source.file_name().filter(|_| !text.contains('='));
        return file.unwrap_or_default().display().to_string();
    };
    // An unescaped password may contain any separator, so only the plain case shows an address.
    match rest.split_once('?').unwrap_or((rest, "")) {
        (_, parameters) if parameters.contains('@') => format!("{scheme}://"),
        (place, _) => format!("{scheme}://{}", place.rsplit('@').next().unwrap_or(place)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sources_without_secrets() {
        for (source, expected) in [
            ("/home/ann/app.db", "app.db"),
            ("postgres://app:se@cret@db/shop", "postgres://db/shop"),
            ("postgres://db/shop?password=secret", "postgres://db/shop"),
            ("postgres://db?password=se@cret", "postgres://"),
            ("postgres://app:se?cret@db", "postgres://"),
        ] {
            assert_eq!(name(source.as_ref()), expected);
        }
    }
}
