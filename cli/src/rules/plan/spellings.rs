//! The constants for PostgreSQL's types that have several spellings, such as `2027-01-05T09:00Z`.
//!
//! Planning does no I/O. A first plan lists the constants, the server spells them, and a second plan uses the results.
//! The types have no modifiers, because `numeric(9,2)` would round 0.001 to a value that it does not equal.

use kvwatch_rows::encoding::Cell;
use kvwatch_rows::schema::{Column, Kind};

use super::error::Cause;
use super::tables::Planner;
use crate::rules::constant::Padding;

/// The types that compare bytes. Without a length, a cast to `character` or `bit` would also cut the constant.
const VERBATIM: [&str; 8] = [
    "text",
    "name",
    "\"char\"",
    "character varying",
    "character",
    "character[]",
    "bit",
    "bit[]",
];

/// The times that the server would fix at the start.
const MOVING: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

impl Planner<'_> {
    pub(super) fn padding(&self, column: &Column) -> Padding {
        match &*column.type_name {
            _ if self.catalog.spellings.is_none() => Padding::None,
            "numeric" => Padding::Zeros,
            "character" => Padding::Spaces,
            _ => Padding::None,
        }
    }

    /// Notes that the server must spell this word, and returns its spelling once the catalog has it.
    pub(super) fn spelling(
        &mut self,
        nth: usize,
        column: &Column,
        word: &str,
    ) -> Result<Option<Cell>, Cause> {
        let (Some(spellings), Some(type_name)) = (&self.catalog.spellings, cast(column, word))
        else {
            return Ok(None);
        };
        let is_time = type_name.starts_with("time") || type_name.starts_with("date");
        if is_time
            && MOVING
                .iter()
                .any(|moving| word.to_lowercase().contains(moving))
        {
            return Err(Cause::MovingTime);
        }
        let constant = (type_name.to_owned(), word.to_owned());
        let spelled = spellings.get(&constant).cloned().transpose();
        let spelled = spelled.map_err(|reason| Cause::Misfit {
            table: self.policy.tables[nth].original.clone(),
            column: column.name.clone(),
            reason,
        })?;
        self.constants.insert(constant);
        Ok(spelled.and_then(|cell| match cell {
            Cell::Real(real) if real.is_nan() => None,
            cell if column.kind == Kind::Integer => {
                Kind::Integer.convert(Padding::Zeros.strip(cell))
            }
            cell => Some(cell),
        }))
    }
}

/// The type as which the server reads a word, or `None` if the word needs no other spelling.
fn cast<'a>(column: &'a Column, word: &str) -> Option<&'a str> {
    let type_name = &*column.type_name;
    match column.kind {
        Kind::Boolean => None,
        Kind::Integer => {
            // An integer equals `7.0` in SQL, but its type cannot read that.
            let is_plain = word
                .parse::<i64>()
                .is_ok_and(|number| number.to_string() == word);
            (!is_plain && word.parse().is_ok_and(f64::is_finite)).then_some("numeric")
        }
        // Only built-in types have no schema in their name. The others include enums and `citext`.
        _ if type_name.is_empty() || type_name.contains('.') || VERBATIM.contains(&type_name) => {
            None
        }
        _ => Some(type_name),
    }
}
