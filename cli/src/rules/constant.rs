//! The values that a condition compares a column with.

use std::hash::{Hash, Hasher};

use kvwatch_rows::encoding::Cell;

/// A value that can be in a hash set, because a generated `--where` may test every row against thousands.
///
/// Conditions contain no NaN, so the NaN of a row matches nothing.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Constant(pub(super) Cell);

impl Eq for Constant {}

impl Hash for Constant {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match &self.0 {
            Cell::Null => {}
            Cell::Boolean(truth) => truth.hash(state),
            Cell::Integer(number) => number.hash(state),
            // The addition turns -0.0 into 0.0, which it equals.
            Cell::Real(number) => (number + 0.0).to_bits().hash(state),
            Cell::Text(bytes) | Cell::Blob(bytes) => bytes.hash(state),
        }
    }
}

/// The part of a value that a comparison ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Padding {
    None,
    /// The zeros at the end of the fraction of PostgreSQL's `numeric`.
    Zeros,
    /// The spaces at the end of PostgreSQL's `char(n)`.
    Spaces,
}

impl Padding {
    pub(super) fn strip(self, mut cell: Cell) -> Cell {
        if let Cell::Text(text) = &mut cell {
            match self {
                Self::Zeros if text.contains(&b'.') => {
                    while text.pop_if(|byte| *byte == b'0').is_some() {}
                    text.pop_if(|byte| *byte == b'.');
                }
                Self::Spaces => while text.pop_if(|byte| *byte == b' ').is_some() {},
                Self::None | Self::Zeros => {}
            }
        }
        cell
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_set_finds_exactly_the_equal_cells() {
        let cells = [
            Cell::Null,
            Cell::Boolean(false),
            Cell::Integer(0),
            Cell::Real(0.0),
            Cell::Real(-0.0),
            Cell::Real(f64::NAN),
            Cell::Text(b"0".into()),
            Cell::Blob(b"0".into()),
        ];
        for known in &cells {
            let set = HashSet::from([Constant(known.clone())]);
            for cell in &cells {
                let is_found = set.contains(&Constant(cell.clone()));
                assert_eq!(is_found, cell == known, "{cell:?} {known:?}");
            }
        }
    }
}
