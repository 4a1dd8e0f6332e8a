//! The check of one table's copy against today's catalog, and against the changes that the stream describes.

use super::copied::Copied;
use super::difference::Difference;
use super::loaded::Structure;
use super::rights::Rights;
use super::state::Member;
use super::today::{Column, Search, Today, search};
use crate::catalog::choice::{Choice, Columns};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::pgoutput::Relation;

pub(super) struct Checked {
    /// The position of the order with which the copy began.
    pub(super) order: u64,
    /// The table's stamp before the check, or `None` if the check must be repeated.
    pub(super) stamp: Option<i64>,
    /// The result of the last check that was complete.
    pub(super) copied: Option<Copied>,
    /// An addition to the copy, which is harmless so far.
    pub(super) addition: Option<String>,
    /// An addition that probably has values, and could not be searched.
    suspect: Option<Difference>,
    columns: Vec<Column>,
}

impl Checked {
    pub(super) fn new(order: u64, today: &Today, earlier: Option<Copied>) -> Self {
        Self {
            order,
            stamp: None,
            copied: earlier,
            addition: None,
            suspect: None,
            columns: today.columns.clone(),
        }
    }

    /// Brings the copy up to today. Returns `false` if an addition could not be searched.
    pub(super) async fn judge(
        &mut self,
        db: &mut Connection,
        member: &Member,
        today: &Today,
        load: &Structure,
        checker: Checker<'_>,
    ) -> Result<bool, Error> {
        let shown = checker.shown(member, today, self.copied.as_ref());
        let mut known = self
            .copied
            .clone()
            .unwrap_or_else(|| load.first_copy(today));
        known.wrong = known.find_altered(today);
        let mut is_complete = true;
        for column in &shown.columns {
            if known.wrong.is_some() || known.has(column) {
                continue;
            }
            self.addition = Some(column.name.clone());
            let is_suspect = known.suspects(today, column);
            // A change does not tell whether its value was a label that has been renamed since.
            if known.shows_all && shown.is_all && !is_suspect && column.labels.is_empty() {
                continue;
            }
            let lack = Difference::Column(column.name.clone());
            match search(db, &member.name(), column).await? {
                Search::Empty => {}
                Search::Filled => known.wrong = Some(lack),
                Search::Impossible => {
                    is_complete = false;
                    if is_suspect {
                        self.suspect = Some(lack);
                    }
                }
            }
        }
        if known.wrong.is_some() {
            self.copied = Some(known);
            return Ok(true);
        }
        if is_complete {
            self.copied = Some(Copied::new(today, &shown.columns, shown.is_all));
        }
        Ok(is_complete)
    }

    pub(super) fn difference(&self) -> Option<Difference> {
        let wrong = self.copied.as_ref().and_then(|copied| copied.wrong.clone());
        wrong.or_else(|| self.suspect.clone())
    }

    /// Whether the described changes can be right in the copy. They may lack the last columns, which were added since.
    ///
    /// The catalog does not show that a new column had another name or type before the first check that saw it.
    pub(super) fn accepts(&self, described: &Description) -> bool {
        // Any other copy is wrong already, or takes only additions that a search finds empty.
        let trusts_changes = |copied: &Copied| copied.shows_all && copied.wrong.is_none();
        if !self.copied.as_ref().is_some_and(trusts_changes) {
            return true;
        }
        let mut todays = self.columns.iter();
        described.columns.iter().all(|(name, kind)| {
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
struct Shown<'a> {
    columns: Vec<&'a Column>,
    /// Whether a new column would be among them.
    is_all: bool,
}

impl Checker<'_> {
    fn shown<'a>(self, member: &Member, today: &'a Today, earlier: Option<&Copied>) -> Shown<'a> {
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
