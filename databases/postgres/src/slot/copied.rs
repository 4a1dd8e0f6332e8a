//! The columns that a consumer's copy of one table has, and which of them a migration has made wrong.
//!
//! The order of a load begins this list. The consumer keeps it current, because the catalog forgets: it does not show that
//! a column had another name, what the rights to a dropped column were, or whether a value is a default or was written.
//!
//! | migration | the copy |
//! | --- | --- |
//! | `ADD note text` | is right. Old rows have no value, and later values arrive as changes |
//! | `ADD lang text DEFAULT 'en'` | lacks the values of old rows. The catalog shows `atthasmissing`, or a rewritten file |
//! | a drop, a rename, a new type or a renamed label | keeps the old values |
//! | a hidden column is shown | lacks the values of old rows |
//!
//! A column stays wrong until the next load, even if the migration is undone. It counts only if the consumer shows it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::catalog::choice::Columns;

const TEXT: u32 = 25;
const VARCHAR: u32 = 1043;

/// The name and the declared type of each column that a change has shown, in the table's order.
pub(super) type Delivered = Vec<(String, u32)>;

/// A table in today's catalog.
#[derive(Deserialize)]
pub(super) struct Today {
    columns: Vec<TodaysColumn>,
    /// The highest number of any column, including dropped and generated ones.
    last_number: u16,
    /// The highest number of a dropped column, or 0.
    last_dropped: u16,
    /// The files of the table and its partitions, unless they are still the first ones. Each rewrite makes a new file.
    files: BTreeSet<u32>,
    /// Whether this role has only column grants. A role without any grant only monitors, and says nothing about the consumer's.
    is_restricted: bool,
}

#[derive(Deserialize)]
struct TodaysColumn {
    name: String,
    number: u16,
    kind: u32,
    hash: i32,
    labels: BTreeSet<i32>,
    is_key: bool,
    /// Whether old rows got a default without a rewrite, in the table or in any partition.
    has_missing: bool,
    is_ungranted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Copied {
    columns: BTreeMap<String, Column>,
    last_number: u16,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    files: BTreeSet<u32>,
    /// Whether the last consumer chose its columns, and therefore hides a new one.
    #[serde(default, skip_serializing_if = "Not::not")]
    has_choice: bool,
    /// Whether the last consumer had only column grants. `None` until a consumer has seen this copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_restricted: Option<bool>,
    /// Whether the copy may have values of a column that this list has never had.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) has_strays: bool,
    /// Whether this list began only after a migration, because an earlier release has ordered the load.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_late: bool,
}

/// Whether the old rows of a copy lack the values of a column.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Lack {
    /// They do unless a search finds the column empty.
    Suspected,
    Found,
    /// The load began late enough to have the values. A change from before the column would still erase one.
    Loaded,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
struct Column {
    /// A hash of its number and its type.
    hash: i32,
    /// A hash of each label of its enum.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    labels: BTreeSet<i32>,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_wrong: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lack: Option<Lack>,
    /// Whether the consumer's choice leaves it out.
    #[serde(default, skip_serializing_if = "Not::not")]
    is_unchosen: bool,
    /// Whether the table's column grants leave it out.
    #[serde(default, skip_serializing_if = "Not::not")]
    is_ungranted: bool,
}

impl Column {
    fn new(today: &TodaysColumn) -> Self {
        Self {
            hash: today.hash,
            labels: today.labels.clone(),
            is_ungranted: today.is_ungranted,
            ..Self::default()
        }
    }

    fn update(&mut self, current: Self, is_consumer: bool) {
        // A new label changes no row.
        self.is_wrong |= self.hash != current.hash || !self.labels.is_subset(&current.labels);
        if self.is_wrong || !is_consumer {
            // Hiding the column now removes no wrong value from the copy. Nor do the grants of a role that only monitors.
            self.is_unchosen &= current.is_unchosen;
            self.is_ungranted &= current.is_ungranted;
        } else {
            *self = Self {
                lack: self.lack,
                ..current
            };
        }
    }
}

impl Copied {
    /// The copy that a load makes today.
    pub(super) fn new(today: &Today) -> Self {
        let columns = today.columns.iter();
        Self {
            columns: columns
                .map(|column| (column.name.clone(), Column::new(column)))
                .collect(),
            last_number: today.last_number,
            files: today.files.clone(),
            ..Self::default()
        }
    }

    /// Begins a list after a migration. `last_loaded` is the number of the load's last column, if later ones were only added.
    pub(super) fn late(today: &Today, last_loaded: Option<u16>) -> Self {
        let mut copied = Self::new(today);
        copied.is_late = true;
        for column in &today.columns {
            if column.has_missing && last_loaded.is_some_and(|last| column.number > last) {
                copied.set_lack(&column.name, Some(Lack::Suspected));
            }
        }
        copied
    }

    /// Assumes the choice of an `earlier` copy, until a consumer tells its own.
    pub(super) fn keep_choice(&mut self, earlier: &Self) {
        self.has_choice = earlier.has_choice;
        for (name, column) in &mut self.columns {
            let known = earlier.columns.get(name);
            column.is_unchosen = known.map_or(earlier.has_choice, |known| known.is_unchosen);
        }
    }

    /// Applies the migrations since the last call. Only a consumer knows its `choice`.
    pub(super) fn update(&mut self, today: &Today, choice: Option<&Columns>) {
        let was_restricted = self.is_restricted == Some(true) || today.is_restricted;
        if let Some(choice) = choice {
            self.has_choice = *choice != Columns::All;
            self.is_restricted = Some(today.is_restricted);
        }
        // A column has come and gone since the last call, and changes may have had its values. The catalog has forgotten
        // its name and its grants, so nothing tells whether it was hidden.
        self.has_strays |= today.last_dropped > self.last_number;
        for (name, column) in &mut self.columns {
            if today.columns.iter().all(|other| other.name != *name) {
                column.is_wrong = true;
                column.is_unchosen &= self.has_choice;
            }
        }
        // A rewrite stores a volatile default or an identity, and it also clears `atthasmissing`.
        let is_rewritten = !today.files.is_subset(&self.files);
        for column in &today.columns {
            let known = self.columns.get_mut(&column.name);
            let is_unchosen = match (choice, &known) {
                (Some(choice), _) => !choice.contains(&column.name),
                (None, Some(known)) => known.is_unchosen,
                (None, None) => self.has_choice,
            };
            let mut current = Column::new(column);
            current.is_unchosen = is_unchosen && !column.is_key;
            if let Some(known) = known {
                let is_denied = current.is_ungranted && today.is_restricted;
                let is_newly_granted = was_restricted && known.is_ungranted && !is_denied;
                // Rows come without a hidden column, so showing it takes a search.
                if choice.is_some() && (current.is_unchosen || is_newly_granted) {
                    known.lack = Some(Lack::Suspected);
                }
                known.update(current, choice.is_some());
                continue;
            }
            // An old column had another name, or was generated until `DROP EXPRESSION`.
            let is_old = column.number <= self.last_number;
            // Changes may have had a label that was renamed since.
            let is_enum = !column.labels.is_empty();
            if column.has_missing || is_rewritten || is_old || is_enum || current.is_unchosen {
                current.lack = Some(Lack::Suspected);
            }
            self.columns.insert(column.name.clone(), current);
        }
        self.last_number = today.last_number;
        self.files.clone_from(&today.files);
    }

    /// Returns the shown columns that count as wrong until a [search](Self::note_search) finds them empty.
    pub(super) fn suspects(&self, today: &Today) -> Vec<String> {
        self.shown(today)
            .filter(|(_, column)| column.lack == Some(Lack::Suspected))
            .map(|(name, _)| name.to_owned())
            .collect()
    }

    pub(super) fn note_search(&mut self, name: &str, is_empty: bool) {
        self.set_lack(name, (!is_empty).then_some(Lack::Found));
    }

    /// Notes that the consumer empties its copy, and reads all rows with today's columns.
    ///
    /// Waiting changes follow those rows and may have old names, types or labels, so a wrong column stays wrong.
    pub(super) fn note_first_page(&mut self, today: &Today) {
        let filled = self
            .shown(today)
            .filter(|(_, column)| column.lack.is_some() && column.labels.is_empty());
        for name in Vec::from_iter(filled.map(|(name, _)| name.to_owned())) {
            self.set_lack(&name, Some(Lack::Loaded));
        }
    }

    /// Compares a change with today's shown columns. It may only lack the last ones, which were added since.
    ///
    /// Any other difference is a new name or type, which the catalog does not show for a column that is new to this list.
    pub(super) fn note_delivered(&mut self, today: &Today, delivered: &Delivered) {
        let mut names = BTreeSet::from_iter(self.shown(today).map(|(name, _)| name.to_owned()));
        // A column may have been revoked since the change was delivered.
        names.extend(delivered.iter().map(|(name, _)| name.clone()));
        let mut expected = today
            .columns
            .iter()
            .filter(|column| names.contains(&column.name));
        let plain = |kind| if kind == VARCHAR { TEXT } else { kind };
        self.has_strays |= !delivered.iter().all(|(name, kind)| {
            let column = expected.next();
            column.is_some_and(|column| column.name == *name && plain(column.kind) == plain(*kind))
        });
        for absent in expected {
            if self
                .columns
                .get(&absent.name)
                .and_then(|column| column.lack)
                == Some(Lack::Loaded)
            {
                self.set_lack(&absent.name, Some(Lack::Found));
            }
        }
    }

    fn set_lack(&mut self, name: &str, lack: Option<Lack>) {
        if let Some(column) = self.columns.get_mut(name) {
            column.lack = lack;
        }
    }

    /// Returns a shown column that is wrong.
    pub(super) fn find_wrong(&self, today: &Today) -> Option<&str> {
        self.shown(today).find_map(|(name, column)| {
            let lacks_values = matches!(column.lack, Some(Lack::Suspected | Lack::Found));
            (column.is_wrong || lacks_values).then_some(name)
        })
    }

    /// Returns a shown column that an `earlier` list lacks.
    pub(super) fn find_new(&self, today: &Today, earlier: &Self) -> Option<&str> {
        self.shown(today)
            .find_map(|(name, _)| (!earlier.columns.contains_key(name)).then_some(name))
    }

    fn shown<'a>(&'a self, today: &Today) -> impl Iterator<Item = (&'a str, &'a Column)> {
        // Unless a consumer has recorded its own rights, `status` assumes that it runs as the consumer's role.
        let is_restricted = self.is_restricted.unwrap_or(today.is_restricted);
        let columns = self.columns.iter();
        columns
            .filter(move |(_, column)| {
                !(column.is_unchosen || column.is_ungranted && is_restricted)
            })
            .map(|(name, column)| (&**name, column))
    }
}
