//! Counts as people type them.

use std::str::FromStr;

/// Parses a number into a type that has no zero.
pub(crate) fn parse<T: FromStr>(text: &str) -> Result<T, String> {
    let count = text.trim().parse();
    count.map_err(|_| "write a whole number above zero".to_owned())
}
