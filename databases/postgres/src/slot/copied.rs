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
//!
//! A column stays wrong until the next load, even if the migration is undone. It counts only if the consumer shows it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::catalog::choice::Columns;

/// A table in today's catalog.
#[derive(Deserialize)]
pub(super) struct Today {
    columns: Vec<TodaysColumn>,
    /// The highest number of any column, including dropped and generated ones.
    last_number: u16,
    /// The files of the table and its partitions, unless they are still the first ones. Each rewrite makes a new file.
    files: BTreeSet<u32>,
    /// Whether this role has only column grants. A role without any grant only monitors, and says nothing about the consumer's.
    is_restricted: bool,
}

#[derive(Deserialize)]
struct TodaysColumn {
    name: String,
    number: u16,
    hash: i32,
    labels: BTreeSet<i32>,
    is_key: bool,
    /// Whether old rows got a default without a rewrite, in the table or in any partition.
    has_missing: bool,
    is_ungranted: bool,
}

#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub(super) struct Copied {
    columns: BTreeMap<String, Column>,
    last_number: u16,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    files: BTreeSet<u32>,
    /// Whether the last consumer chose its columns, and therefore hides a new one.
    #[serde(default, skip_serializing_if = "Not::not")]
    has_choice: bool,
}

#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
struct Column {
    /// A hash of its number and its type.
    hash: i32,
    /// A hash of each label of its enum.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    labels: BTreeSet<i32>,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_wrong: bool,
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

    fn is_shown(&self, today: &Today) -> bool {
        let is_denied = self.is_ungranted && today.is_restricted;
        !self.is_unchosen && !is_denied
    }

    fn update(&mut self, current: Self) {
        // A new label changes no row.
        self.is_wrong |= self.hash != current.hash || !self.labels.is_subset(&current.labels);
        if self.is_wrong {
            // Hiding the column now removes no wrong value from the copy.
            self.is_unchosen &= current.is_unchosen;
            self.is_ungranted &= current.is_ungranted;
        } else {
            *self = current;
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
            has_choice: false,
        }
    }

    /// Applies the migrations since the last call. Only a consumer knows its `choice`.
    ///
    /// Returns the new shown columns that may have values in old rows. They are wrong unless the caller [finds them empty](Self::note_empty).
    pub(super) fn update(&mut self, today: &Today, choice: Option<&Columns>) -> Vec<String> {
        if let Some(choice) = choice {
            self.has_choice = *choice != Columns::All;
        }
        for (name, column) in &mut self.columns {
            column.is_wrong |= today.columns.iter().all(|other| other.name != *name);
        }
        // A rewrite stores a volatile default or an identity, and it also clears `atthasmissing`.
        let is_rewritten = !today.files.is_subset(&self.files);
        let mut suspects = Vec::new();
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
                known.update(current);
                continue;
            }
            // An old column had another name, or was generated until `DROP EXPRESSION`.
            let is_old = column.number <= self.last_number;
            current.is_wrong = column.has_missing || is_rewritten || is_old;
            if current.is_wrong && current.is_shown(today) {
                suspects.push(column.name.clone());
            }
            self.columns.insert(column.name.clone(), current);
        }
        self.last_number = today.last_number;
        self.files.clone_from(&today.files);
        suspects
    }

    pub(super) fn note_empty(&mut self, name: &str) {
        if let Some(column) = self.columns.get_mut(name) {
            column.is_wrong = false;
        }
    }

    /// Notes a column that a change has delivered. If the last update has not seen it, it was added and then renamed or dropped.
    pub(super) fn note_delivered(&mut self, name: &str) {
        self.columns.entry(name.to_owned()).or_insert(Column {
            is_wrong: true,
            ..Column::default()
        });
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.columns.contains_key(name)
    }

    /// Returns a shown column that is wrong.
    pub(super) fn find_wrong(&self, today: &Today) -> Option<&str> {
        self.shown(today)
            .find_map(|(name, column)| column.is_wrong.then_some(name))
    }

    /// Returns a shown column that an `earlier` list lacks.
    pub(super) fn find_new(&self, today: &Today, earlier: &Self) -> Option<&str> {
        self.shown(today)
            .find_map(|(name, _)| (!earlier.has(name)).then_some(name))
    }

    fn shown<'a>(&'a self, today: &Today) -> impl Iterator<Item = (&'a str, &'a Column)> {
        let columns = self.columns.iter();
        columns
            .filter(|(_, column)| column.is_shown(today))
            .map(|(name, column)| (&**name, column))
    }
}
