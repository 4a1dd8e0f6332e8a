//! The check of one table's copy against today's catalog, and against the changes that the stream describes.

use super::copied::Copied;
use super::difference::Difference;
use super::rights::Rights;
use super::state::Member;
use super::today::{Column, Today, is_empty};
use crate::catalog::choice::{Choice, Columns};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::pgoutput::Relation;

pub(super) struct Checked {
    /// The position of the order with which the copy began.
    pub(super) order: u64,
    /// The table's stamp before the check.
    pub(super) stamp: i64,
    pub(super) copied: Copied,
    /// A column that this check has added to the copy, and that the next session would have to search.
    pub(super) unrecorded: Option<String>,
    pub(super) columns: Vec<Column>,
    pub(super) generated: Vec<String>,
}

/// Brings a `known` copy up to today. Also returns the name of a column that has joined it.
pub(super) async fn judge(
    db: &mut Connection,
    member: &Member,
    today: &Today,
    mut known: Copied,
    shown: &Shown<'_>,
) -> Result<(Copied, Option<String>), Error> {
    known.wrong = known.find_altered(today);
    if known.wrong.is_some() {
        return Ok((known, None));
    }
    let mut addition = None;
    for column in &shown.columns {
        if known.has(column) {
            continue;
        }
        let is_proven = shown.is_all && known.has_all_values_of(today, column);
        if !is_proven && !is_empty(db, &member.name(), column).await? {
            known.wrong = Some(Difference::Column(column.name.clone()));
            return Ok((known, None));
        }
        addition = Some(column.name.clone());
    }
    Ok((Copied::new(today, &shown.columns, shown.is_all), addition))
}

impl Checked {
    /// Whether the described changes can be right in the copy. They may lack the last columns, which were added since.
    ///
    /// The catalog does not show that a new column had another name or type before the first check that saw it.
    pub(super) fn accepts(&self, described: &Description) -> bool {
        // Any other copy is wrong already, or takes only additions that a search finds empty.
        if self.copied.wrong.is_some() || !self.copied.shows_all {
            return true;
        }
        let mut todays = self.columns.iter();
        described.columns.iter().all(|(name, kind)| {
            if self.generated.contains(name) {
                return true;
            }
            let today = todays.next();
            today.is_some_and(|today| today.name == *name && today.kind == *kind)
        })
    }
}

/// Who checks a copy.
#[derive(Clone, Copy)]
pub(super) enum Checker<'a> {
    Consumer(&'a Rights),
    /// Has the columns that the consumer chooses, as far as the user has named them.
    Status(&'a [Choice]),
}

/// The columns of a table that a consumer delivers.
pub(super) struct Shown<'a> {
    columns: Vec<&'a Column>,
    /// Whether a new column would be among them.
    is_all: bool,
}

impl Checker<'_> {
    pub(super) fn shown<'a>(
        self,
        member: &Member,
        today: &'a Today,
        earlier: Option<&Copied>,
    ) -> Shown<'a> {
        let name = member.name();
        let (choice, recorded) = match self {
            Self::Consumer(rights) => (rights.columns(member.oid, &name), None),
            Self::Status(choices) => {
                let choice = choices.iter().find(|choice| choice.name == name);
                (
                    choice.map_or(&Columns::All, |choice| &choice.columns),
                    earlier,
                )
            }
        };
        let is_shown = |column: &&Column| {
            // `status` prefers the consumer's word to the grants of roles that might be the consumer.
            let is_visible = recorded.map_or(!column.is_denied, |recorded| {
                recorded.shows_all || recorded.has(column)
            });
            is_visible && (column.is_key || choice.contains(&column.name))
        };
        let columns = Vec::from_iter(today.columns.iter().filter(is_shown));
        let is_all = *choice == Columns::All && columns.len() == today.columns.len();
        Shown { columns, is_all }
    }
}

/// The columns that the stream announces for the next changes of a table.
pub(super) struct Description {
    pub(super) table: u32,
    /// The name and the declared type of each column.
    columns: Vec<(String, u32)>,
}

impl Description {
    pub(super) fn new(relation: &Relation<'_>) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let columns = relation.columns.iter();
        Self {
            table: relation.oid,
            columns: columns
                .map(|column| (text(column.name), column.kind))
                .collect(),
        }
    }
}
