//! How many keys there are, in blocks: a range is counted without reading all of it.
//!
//! etcd's answer to a range with a limit says how many keys the range has in all, so that clients that
//! read a store page by page would have it read again for each page.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::{End, KeyRange, StoreError};
use redb::{ReadableTable, Table, TableDefinition};

use super::failed;
use super::scan::{count_alive, scan};
use super::versions::{VersionTable, Versions};

/// The first key of each block to the number of keys that exist in it. A block ends where the next
/// one begins; the first begins at the empty key.
pub(crate) const COUNTS: TableDefinition<&[u8], u64> = TableDefinition::new("counts");

/// A block that holds more keys is split.
const BLOCK_KEYS: u64 = 1024;

/// Counts a key that was created. It must be in `versions` already.
///
/// A block with a damaged record stays whole: keys beside it can be created all the same.
pub(crate) fn add(
    counts: &mut Table<'_, &'static [u8], u64>,
    versions: &Versions<impl VersionTable>,
    key: &[u8],
) -> Result<(), StoreError> {
    let (start, count) = block_of(counts, key)?;
    let mut first_half = count + 1;
    let middle = if count >= BLOCK_KEYS {
        match key_after(versions, &start, first_half / 2) {
            Err(StoreError::Damaged(_)) => None,
            middle => middle?,
        }
    } else {
        None
    };
    if let Some(middle) = middle {
        let second_half = first_half - first_half / 2;
        first_half /= 2;
        counts.insert(&middle[..], second_half).map_err(failed)?;
    }
    counts.insert(&start[..], first_half).map_err(failed)?;
    Ok(())
}

/// Counts a key that was deleted.
pub(crate) fn remove(
    counts: &mut Table<'_, &'static [u8], u64>,
    key: &[u8],
) -> Result<(), StoreError> {
    let (start, count) = block_of(counts, key)?;
    if count > 1 || start.is_empty() {
        let left = count.saturating_sub(1);
        counts.insert(&start[..], left).map_err(failed)?;
    } else {
        counts.remove(&start[..]).map_err(failed)?;
    }
    Ok(())
}

/// Counts all keys of a store that has no blocks yet.
pub(crate) fn build(
    counts: &mut Table<'_, &'static [u8], u64>,
    versions: &Versions<impl VersionTable>,
) -> Result<(), StoreError> {
    let mut blocks: Vec<(Vec<u8>, u64)> = vec![(Vec::new(), 0)];
    scan(versions, &KeyRange::all(), Revision::MAX, &mut |key, _| {
        match blocks.last_mut() {
            Some((_, count)) if *count < BLOCK_KEYS / 2 => *count += 1,
            _ => blocks.push((key.to_vec(), 1)),
        }
        ControlFlow::Continue(())
    })?;
    for (start, count) in blocks {
        counts.insert(&start[..], count).map_err(failed)?;
    }
    Ok(())
}

/// The number of keys of the range that exist now. Reads the blocks at its ends.
pub(crate) fn count_now(
    counts: &impl ReadableTable<&'static [u8], u64>,
    versions: &Versions<impl VersionTable>,
    keys: &KeyRange,
) -> Result<u64, StoreError> {
    let count_part = |part: &KeyRange| {
        if part.is_empty() {
            return Ok(0);
        }
        count_alive(versions, part, Revision::MAX)
    };
    let end = match keys.end() {
        End::Key => return count_part(keys),
        End::Before(end) => Some(end),
        End::Unbounded => None,
    };
    let mut total = 0;
    // The block that was seen last: its first key and its number of keys.
    let mut last: Option<(Bytes, u64)> = None;
    for row in counts.range(&keys.start()[..]..).map_err(failed)? {
        let (start, count) = row.map_err(failed)?;
        if end.is_some_and(|end| start.value() > &end[..]) {
            break;
        }
        let start = Bytes::copy_from_slice(start.value());
        total += match last {
            Some((_, count)) => count,
            None if start > keys.start() => {
                count_part(&KeyRange::from_wire(keys.start().clone(), start.clone()))?
            }
            None => 0,
        };
        last = Some((start, count.value()));
    }
    Ok(match (last, end) {
        (None, _) => count_part(keys)?,
        (Some((_, count)), None) => total + count,
        (Some((start, _)), Some(end)) => {
            total + count_part(&KeyRange::from_wire(start, end.clone()))?
        }
    })
}

/// The number of keys in the blocks that begin within a range. It reads no key.
pub(crate) fn estimate(
    counts: &impl ReadableTable<&'static [u8], u64>,
    keys: &KeyRange,
) -> Result<u64, StoreError> {
    let mut total = 0;
    for row in counts.range(keys.bounds()).map_err(failed)? {
        total += row.map_err(failed)?.1.value();
    }
    Ok(total)
}

/// The first key of the block that this key is in, and the number of keys in it.
fn block_of(
    counts: &impl ReadableTable<&'static [u8], u64>,
    key: &[u8],
) -> Result<(Vec<u8>, u64), StoreError> {
    let mut blocks = counts.range(..=key).map_err(failed)?;
    let Some(block) = blocks.next_back() else {
        return Ok((Vec::new(), 0));
    };
    let (start, count) = block.map_err(failed)?;
    Ok((start.value().to_vec(), count.value()))
}

/// The key that this number of others precede, from `start` on.
fn key_after(
    versions: &Versions<impl VersionTable>,
    start: &[u8],
    mut others: u64,
) -> Result<Option<Vec<u8>>, StoreError> {
    let keys = KeyRange::from_wire(Bytes::copy_from_slice(start), "\0");
    let mut found = None;
    scan(versions, &keys, Revision::MAX, &mut |key, _| {
        if others == 0 {
            found = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        others -= 1;
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableTableMetadata};

    use super::*;
    use crate::store::tables::{VERSIONS, insert_version};

    const KEYS: u32 = 8000;

    fn key(number: u32) -> String {
        format!("{number:04}")
    }

    /// Creates and deletes keys at random, at first mostly the one and at last mostly the other.
    fn change_keys(database: &Database, rng: &mut fastrand::Rng) {
        let transaction = database.begin_write().unwrap();
        let mut versions = Versions::of(transaction.open_table(VERSIONS).unwrap());
        let mut counts = transaction.open_table(COUNTS).unwrap();
        let mut exists = vec![false; KEYS as usize];
        for revision in 1..=30_000 {
            let number = rng.u32(..KEYS);
            let creates = rng.u64(..30_000) > revision;
            if std::mem::replace(&mut exists[number as usize], creates) == creates {
                continue;
            }
            let (key, record) = (key(number), if creates { "it exists" } else { "" });
            insert_version(
                &mut versions.table,
                key.as_bytes(),
                revision,
                record.as_bytes(),
            )
            .unwrap();
            if creates {
                add(&mut counts, &versions, key.as_bytes()).unwrap();
            } else {
                remove(&mut counts, key.as_bytes()).unwrap();
            }
            if revision % 100 == 0 {
                check_range(&counts, &versions, rng);
            }
        }
        drop((versions, counts));
        transaction.commit().unwrap();
    }

    fn check_range(
        counts: &impl ReadableTable<&'static [u8], u64>,
        versions: &Versions<impl VersionTable>,
        rng: &mut fastrand::Rng,
    ) {
        let (start, end) = (key(rng.u32(..KEYS)), key(rng.u32(..KEYS)));
        let end = [end, "\0".to_owned(), String::new()][rng.usize(..20).saturating_sub(17)].clone();
        let keys = KeyRange::from_wire(start, end);
        if !keys.is_empty() {
            let expected = count_alive(versions, &keys, Revision::MAX).unwrap();
            assert_eq!(
                count_now(counts, versions, &keys).unwrap(),
                expected,
                "{keys:?}"
            );
        }
    }

    #[test]
    fn keys_are_created_beside_a_damaged_record() {
        let database = Database::builder().create_with_backend(InMemoryBackend::new());
        let transaction = database.unwrap().begin_write().unwrap();
        let mut versions = Versions::of(transaction.open_table(VERSIONS).unwrap());
        let mut counts = transaction.open_table(COUNTS).unwrap();
        versions
            .table
            .insert((&b"0"[..], 1), &b"not a record"[..])
            .unwrap();
        let keys = 2 * BLOCK_KEYS;
        for number in 0..keys as u32 {
            let key = key(number);
            insert_version(&mut versions.table, key.as_bytes(), 2, b"it exists").unwrap();
            add(&mut counts, &versions, key.as_bytes()).unwrap();
        }
        let block = counts.get(&b""[..]).unwrap().unwrap();
        assert_eq!(block.value(), keys);
    }

    #[test]
    fn ranges_are_counted_as_a_scan_counts_them() {
        let database = Database::builder().create_with_backend(InMemoryBackend::new());
        let database = database.unwrap();
        let rng = &mut fastrand::Rng::with_seed(7);
        change_keys(&database, rng);
        let transaction = database.begin_write().unwrap();
        let versions = Versions::of(transaction.open_table(VERSIONS).unwrap());
        let mut counts = transaction.open_table(COUNTS).unwrap();
        counts.retain(|_, _| false).unwrap();
        build(&mut counts, &versions).unwrap();
        for _ in 0..100 {
            check_range(&counts, &versions, rng);
        }
        for row in counts.iter().unwrap() {
            assert!(row.unwrap().1.value() <= BLOCK_KEYS);
        }
        assert!(counts.len().unwrap() > 1);
    }
}
