//! The members of a list in a column.

use kvwatch_rows::encoding::{Cell, parse_array};
use serde_json::Value as Json;

/// A change of a list is published once per member, for the row and for each row that inherits from it.
const MAX_MEMBERS: usize = 256;
/// The limit for a list of parents, whose own lists would multiply its members.
pub(super) const MAX_GROUPS: usize = 1024;

/// The syntax of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum List {
    /// An array of PostgreSQL, such as `{1,2}`.
    Array,
    /// A JSON array, such as `[1,2]`.
    Json,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ListError {
    #[error("has more than {MAX_MEMBERS} members: move them to a table of memberships")]
    TooLong,
    #[error(
        "lists parents with more than {MAX_GROUPS} groups in all: replace one of the lists with a table of memberships"
    )]
    TooManyGroups,
    #[error("has no list: store an array, such as [1,2]")]
    Malformed,
}

impl List {
    /// The members that are text or integers.
    pub(super) fn members(self, cell: &Cell) -> Result<Vec<Cell>, ListError> {
        let members = match (cell, self) {
            (Cell::Null, _) => Some(Vec::new()),
            (Cell::Text(text), _) if text.is_empty() => Some(Vec::new()),
            (Cell::Text(text), Self::Array) => {
                parse_array(text).map(|members| members.into_iter().map(Cell::Text).collect())
            }
            (Cell::Text(text), Self::Json) => parse_json(text),
            _ => None,
        };
        let members = members.ok_or(ListError::Malformed)?;
        if members.len() > MAX_MEMBERS {
            return Err(ListError::TooLong);
        }
        Ok(members)
    }
}

fn parse_json(text: &[u8]) -> Option<Vec<Cell>> {
    let members: Option<Vec<Json>> = serde_json::from_slice(text).ok()?;
    let cells = members
        .into_iter()
        .flatten()
        .filter_map(|member| match member {
            Json::String(text) => Some(Cell::Text(text.into())),
            other => other.as_i64().map(Cell::Integer),
        });
    Some(cells.collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(text: &str) -> Cell {
        Cell::Text(text.into())
    }

    proptest! {
        #[test]
        fn quoted_members_lose_nothing(members in proptest::collection::vec(r#"[a{},"\\ NUL]{0,5}"#, 0..5)) {
            let quote = |member: &String| format!("\"{}\"", member.replace('\\', r"\\").replace('"', "\\\""));
            let array = format!("{{{}}}", Vec::from_iter(members.iter().map(quote)).join(","));
            let expected = Vec::from_iter(members.iter().map(|member| text(member)));
            prop_assert_eq!(List::Array.members(&text(&array)), Ok(expected));
        }
    }

    #[test]
    fn skips_bounds_dimensions_and_nulls() {
        let members = List::Array.members(&text(r#"[0:1][1:2]={{a,NULL},{"NULL",7}}"#));
        assert_eq!(members, Ok(vec![text("a"), text("NULL"), text("7")]));
        let members = List::Json.members(&text(r#"["a", null, 7, 7.5, [8], {"id": 9}]"#));
        assert_eq!(members, Ok(vec![text("a"), Cell::Integer(7)]));
    }

    #[test]
    fn refuses_long_lists_and_other_values() {
        let list = |length| text(&format!("{:?}", vec![7; length]));
        assert!(List::Json.members(&list(MAX_MEMBERS)).is_ok());
        assert_eq!(
            List::Json.members(&list(MAX_MEMBERS + 1)),
            Err(ListError::TooLong)
        );
        for other in [text("7"), text("7,8"), text(r#"{"7":1}"#), Cell::Integer(7)] {
            assert_eq!(List::Json.members(&other), Err(ListError::Malformed));
        }
    }
}
