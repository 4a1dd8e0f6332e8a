//! The order of keys by the values of their columns, in which `9` precedes `10`.

use std::cmp::Ordering;

use crate::cell::Cell;
use crate::key::{is_plain_text, parse_column};

/// Compares the columns of two keys, without their table. Only the same bytes are equal.
///
/// As in SQLite, NULL precedes numbers, which precede text and then blobs. Text compares by its bytes.
#[must_use]
pub fn compare_columns(one: &[u8], other: &[u8]) -> Ordering {
    let is_comma = |byte: &u8| *byte == b',';
    let mut others = other.split(is_comma);
    for column in one.split(is_comma) {
        let order = others
            .next()
            .map_or(Ordering::Greater, |other| compare(column, other));
        if order.is_ne() {
            return order;
        }
    }
    // 7 and 7.0 are equal values, and different keys.
    others
        .next()
        .map_or_else(|| one.cmp(other), |_| Ordering::Less)
}

fn compare(one: &[u8], other: &[u8]) -> Ordering {
    // A window compares each key of its prefix, so the usual columns are not decoded.
    if is_natural(one) && is_natural(other) {
        return (one.len(), one).cmp(&(other.len(), other));
    }
    if is_verbatim(one) && is_verbatim(other) {
        return one.cmp(other);
    }
    let parse = |column| parse_column(column).unwrap_or(Cell::Null);
    compare_cells(&parse(one), &parse(other))
}

/// Whether this is a positive integer that is certain to fit 64 bits. Larger numbers are text.
fn is_natural(column: &[u8]) -> bool {
    let fits = column.len() < 19 || (column.len() == 19 && column[0] < b'9');
    fits && matches!(column, [b'1'..=b'9', rest @ ..] if rest.iter().all(u8::is_ascii_digit))
}

fn is_verbatim(column: &[u8]) -> bool {
    !column.contains(&b'%') && is_plain_text(column)
}

fn compare_cells(one: &Cell, other: &Cell) -> Ordering {
    let rank = |cell: &Cell| match cell {
        Cell::Null => 0,
        Cell::Boolean(_) | Cell::Integer(_) | Cell::Real(_) => 1,
        Cell::Text(_) => 2,
        Cell::Blob(_) => 3,
    };
    match (one, other) {
        (Cell::Text(one), Cell::Text(other)) | (Cell::Blob(one), Cell::Blob(other)) => {
            one.cmp(other)
        }
        // No key has NaN as a number.
        _ => (rank(one), number(one))
            .partial_cmp(&(rank(other), number(other)))
            .unwrap_or(Ordering::Equal),
    }
}

/// The second value separates integers that round to the same real.
fn number(cell: &Cell) -> Option<(f64, i128)> {
    match *cell {
        Cell::Integer(integer) => Some((integer as f64, integer.into())),
        Cell::Real(real) => Some((real, real as i128)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_keys_as_their_values() {
        let keys = Vec::from_iter(
            "NULL -inf -10 -9 0 0.5 7 7.0 7.0,1 7,2 9 10 9007199254740992.0 9007199254740993 8999999999999999999 \
             9223372036854775807 1e300 '' 007 '10' 2026-01-02 '9' 9223372036854775808 a a,9 a,10 a+ a%2C a- x'' x'0A' x'10'"
                .split(' '),
        );
        for (nth, one) in keys.iter().enumerate() {
            for (place, other) in keys.iter().enumerate() {
                assert_eq!(
                    compare_columns(one.as_bytes(), other.as_bytes()),
                    nth.cmp(&place),
                    "{one} {other}"
                );
            }
        }
    }
}
