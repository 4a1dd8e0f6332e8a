//! The table of a history, and its commits in the SQL that SQLite and PostgreSQL share.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(super) id: u8,
    pub(super) owner: u8,
    pub(super) other: u8,
    /// The number of the commit that has written it.
    pub(super) serial: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Commit {
    Put(Row),
    Delete(u8),
    /// `owner` and `other` exchange their names.
    SwapColumns,
    /// The table moves aside, and an empty one takes its name.
    Replace,
    MoveAside,
    MoveBack,
    /// Inserts and deletes a row of the table that was moved aside. Nobody may receive it.
    WriteAside(Row),
}

/// Makes rows large enough to fill a slow link.
pub(super) fn padding() -> String {
    " ".repeat(400)
}

pub(super) fn create(table: &str) -> String {
    format!(
        "CREATE TABLE {table}(id INTEGER PRIMARY KEY, owner INTEGER, other INTEGER, serial INTEGER, padding TEXT)"
    )
}

impl Commit {
    pub(super) fn sql(self, table: &str) -> String {
        let aside = format!("{table}_aside");
        let rename = |from, to| format!("ALTER TABLE {table} RENAME {from} TO {to}");
        match self {
            Self::Put(Row {
                id,
                owner,
                other,
                serial,
            }) => format!(
                "INSERT INTO {table}(id, owner, other, serial, padding) VALUES({id}, {owner}, {other}, {serial}, '{}') \
                 ON CONFLICT(id) DO UPDATE SET owner = {owner}, other = {other}, serial = {serial}",
                padding()
            ),
            Self::Delete(id) => format!("DELETE FROM {table} WHERE id = {id}"),
            Self::SwapColumns => [
                rename("owner", "x"),
                rename("other", "owner"),
                rename("x", "other"),
            ]
            .join(";"),
            Self::Replace => [Self::MoveAside.sql(table), create(table)].join(";"),
            Self::MoveAside => format!("ALTER TABLE {table} RENAME TO {aside}"),
            Self::MoveBack => format!("ALTER TABLE {aside} RENAME TO {table}"),
            Self::WriteAside(row) => {
                let id = u8::MAX;
                [
                    Self::Put(Row { id, ..row }).sql(&aside),
                    Self::Delete(id).sql(&aside),
                ]
                .join(";")
            }
        }
    }
}
