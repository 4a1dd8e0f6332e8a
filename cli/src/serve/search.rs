//! The live page's search among the keys of rows.
//!
//! A user cannot know which keys are quoted or escaped, so `zips/101` finds both `zips/1010` and `zips/'10115'`, and
//! `names/Doe, J.` finds `names/Doe%2C J.`.

use bytes::Bytes;

/// The prefixes of all keys that a search can find, in key order. They do not overlap.
pub(super) fn prefixes(search: &Bytes) -> Vec<Bytes> {
    let slash = search.iter().position(|byte| *byte == b'/');
    let (table, columns) = search.split_at(slash.map_or(search.len(), |slash| slash + 1));
    // Up to the first of these bytes, two spellings differ only in their opening quote.
    let start = columns.split(|byte| b",%'".contains(byte)).next();
    let Some(start) = start.filter(|start| !start.is_empty()) else {
        return vec![search.slice_ref(table)];
    };
    let mut prefixes = [&b""[..], b"'"].map(|quote| Bytes::from([table, quote, start].concat()));
    prefixes.sort();
    prefixes.into()
}

/// Whether a key starts with the search, which may leave out quotes and escapes.
pub(super) fn finds(mut search: &[u8], mut key: &[u8]) -> bool {
    while !key.starts_with(search) {
        (search, key) = match (search, key) {
            ([b',', search @ ..], [b'%', b'2', b'C', key @ ..])
            | ([b'%', search @ ..], [b'%', b'2', b'5', key @ ..]) => (search, key),
            ([typed, search @ ..], [byte, key @ ..]) if typed == byte => (search, key),
            (_, [b'\'', key @ ..]) => (search, key),
            _ => return false,
        };
    }
    true
}

#[cfg(test)]
mod tests {
    use kvwatch_rows::RowKey;

    use super::*;

    fn is_found(search: &[u8], key: &[u8]) -> bool {
        let prefixes = prefixes(&Bytes::copy_from_slice(search));
        let covering = prefixes.iter().filter(|prefix| key.starts_with(prefix));
        covering.count() == 1 && finds(search, key)
    }

    #[test]
    fn finds_each_start_of_both_spellings() {
        let parts = [
            "1", "-", "e16", ".5", "inf", "NULL", "'", ",", "%", "2C", "25", "é", "/", "!",
        ];
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let [first, second] = [(); 2].map(|()| {
                String::from_iter((0..rng.usize(..4)).map(|_| parts[rng.usize(..parts.len())]))
            });
            let key = RowKey::new("t").column(&*first).column(&*second).to_bytes();
            for search in [format!("t/{first},{second}").as_bytes(), &key] {
                for end in 0..=search.len() {
                    assert!(is_found(&search[..end], &key), "{search:?} {end} {key:?}");
                }
            }
        }
    }

    #[test]
    fn finds_no_other_keys() {
        for (search, key) in [
            ("t/101", "t/'1'"),
            ("t/101", "t/'2101'"),
            ("t/'101", "t/101"),
            ("t/1,2", "t/12"),
            ("t/1,2", "t/'1','3'"),
            ("t/1", "u/1"),
        ] {
            assert!(
                !is_found(search.as_bytes(), key.as_bytes()),
                "{search} {key}"
            );
        }
    }
}
