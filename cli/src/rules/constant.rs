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
