//! The transfer of the server's copies of the tables, in one request.

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View};
use kvwatch_rows::encoding::table_prefix;
use postgres_protocol::message::frontend;

use super::apply::{size_of_row, too_large};
use super::hashes::{Fetched, HashedRow, Hashes};
use super::state::{Content, Read};
use crate::catalog::table::{Table, number};
use crate::connection::fields::Fields;
use crate::connection::wire::Connection;
use crate::encode::{Encoded, Encoder};
use crate::error::Error;
use crate::pgoutput::Datum;

/// The server stores the result of a `FETCH` before it sends it. Pages avoid a second copy of a whole table.
const PAGE_ROWS: usize = 1000;

/// The copies on the server, one per table.
pub(super) struct Cursors<'a> {
    pub(super) db: &'a mut Connection,
    pub(super) tables: &'a [&'a Table],
    /// The expected number of rows in each.
    pub(super) counts: &'a [usize],
    pub(super) limit: usize,
}

/// Fetches the copies. If rows were published before, it keeps only the difference, so that there is no second copy.
///
/// With `known` hashes, the copies have only the buckets that differ. After an error, the connection is unusable.
pub(super) async fn fetch(
    mut cursors: Cursors<'_>,
    published: Option<View>,
    known: Option<&[Hashes]>,
) -> Result<(Read, Vec<Fetched>), Error> {
    let Some(published) = published else {
        let mut rows = Snapshot::at(0);
        let (bytes, fetched) = cursors
            .scan(|key, value| rows.insert(key.clone(), value))
            .await?;
        let content = Content::All(rows);
        return Ok((Read { content, bytes }, fetched));
    };
    // The address of a value within the map identifies its row in eight bytes.
    let address = |value: &Bytes| std::ptr::from_ref(value).addr();
    let mut kept = Vec::new();
    let mut changed = Vec::new();
    let compare = |key: &mut Bytes, value: Bytes| {
        let old = published
            .range(&**key..)
            .next()
            .filter(|(found, _)| *found == key);
        kept.extend(old.map(|(_, entry)| address(entry.value())));
        match old
            .filter(|(_, entry)| *entry.value() == value)
            .map(|(found, _)| found.clone())
        {
            // A key shares its allocation with its value, so the fetched one would keep a second copy of the row.
            Some(found) => *key = found,
            None => changed.push((key.clone(), Some(value))),
        }
    };
    let (mut bytes, fetched) = cursors.scan(compare).await?;
    kept.sort_unstable();
    let mut delete_if_gone = |key: &Bytes, value: &Bytes| {
        if kept.binary_search(&address(value)).is_err() {
            changed.push((key.clone(), None));
        }
    };
    if let Some(known) = known {
        for ((table, known), fetched) in cursors.tables.iter().zip(known).zip(&fetched) {
            bytes += known.bytes;
            for row in known.outdated(fetched) {
                bytes -= row.bytes;
                delete_if_gone(
                    &row.key,
                    published.get(&row.key).ok_or_else(Error::schema_changed)?,
                );
            }
            if bytes > cursors.limit {
                return Err(too_large(table, cursors.limit));
            }
        }
    } else {
        for table in cursors.tables {
            for (key, value) in published.prefix(&table_prefix(&table.name.in_keys())) {
                delete_if_gone(key, value);
            }
        }
    }
    changed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let content = Content::Difference(changed);
    Ok((Read { content, bytes }, fetched))
}

impl Cursors<'_> {
    /// Visits each row, and closes the cursors. Returns the size of those rows, and the hashes of a poll.
    async fn scan(
        &mut self,
        mut visit: impl FnMut(&mut Bytes, Bytes),
    ) -> Result<(usize, Vec<Fetched>), Error> {
        let statements = self.counts.iter().enumerate().map(|(nth, count)| {
            let pages = format!("FETCH {PAGE_ROWS} FROM copy{nth};").repeat(count / PAGE_ROWS);
            format!("{pages} FETCH ALL FROM copy{nth}; CLOSE copy{nth};")
        });
        let sql = format!("{} COMMIT", String::from_iter(statements));
        self.db.send(|out| frontend::query(&sql, out)).await?;
        let mut total = 0;
        let mut all = Vec::new();
        for table in self.tables {
            let mut encoder = Encoder::new(table);
            let mut fetched = Fetched::default();
            loop {
                let mut fields = match self
                    .db
                    .receive()
                    .await
                    .map_err(|error| explain(error, table))?
                {
                    (b'D', fields) => fields,
                    (b'C', tag) if tag.0.starts_with(b"CLOSE") => break,
                    _ => continue,
                };
                let _count = fields.u16()?;
                let mut data = Vec::with_capacity(table.columns.len());
                for _ in &table.columns {
                    data.push(fields.value()?.map_or(Datum::Null, Datum::Text));
                }
                let hash = extra_number(&mut fields)?;
                if let Some(bucket) = extra_number(&mut fields)? {
                    fetched.buckets.push(bucket);
                    continue;
                }
                let Encoded { mut key, value, .. } = encoder.row(|nth| data[nth])?;
                let bytes = size_of_row(&key, &value);
                total += bytes;
                if total > self.limit {
                    return Err(too_large(table, self.limit));
                }
                visit(&mut key, value);
                fetched
                    .rows
                    .extend(hash.map(|hash| HashedRow { key, hash, bytes }));
            }
            fetched.buckets.sort_unstable();
            all.push(fetched);
        }
        while self.db.receive().await?.0 != b'Z' {}
        Ok((total, all))
    }
}

/// Reads one of the columns that only a poll has.
fn extra_number<T: std::str::FromStr>(fields: &mut Fields<'_>) -> Result<Option<T>, Error> {
    if fields.0.is_empty() {
        return Ok(None);
    }
    fields
        .value()?
        .map(|text| number(&String::from_utf8_lossy(text)))
        .transpose()
}

/// Names the table of a value that the server cannot convert.
fn explain(error: Error, table: &Table) -> Error {
    match error {
        Error::Server { code, message } if code == "22P05" || code == "22021" => {
            table.unfit(format!(
                "a value has no form in UTF-8 ({message}): correct it, or follow as a role that is granted only the other columns"
            ))
        }
        other => other,
    }
}
