//! The databases, as the commands that follow, install and migrate them see them.

pub(crate) mod migrating;
pub(crate) mod postgres;
pub(crate) mod slot_choice;
pub(crate) mod sqlite;

/// Finds the column that a user means. Quotes do not count, and neither does letter case unless two columns differ in it.
pub(crate) fn find_column<'a, T>(
    columns: &'a [T],
    typed: &str,
    name: impl Fn(&T) -> &str,
) -> Option<&'a T> {
    let typed = typed.trim_matches('"');
    let exact = columns.iter().find(|column| name(column) == typed);
    exact.or_else(|| {
        columns
            .iter()
            .find(|column| name(column).eq_ignore_ascii_case(typed))
    })
}
