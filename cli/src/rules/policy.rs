//! The derived tables and their rules, as they fit the schema.

use std::collections::HashSet;
use std::ops::Range;

use kvwatch::Selector;
use kvwatch::mirror::View;
use kvwatch_rows::schema::Kind;

use super::constant::{Constant, Padding};
use super::group::{Group, MEMBERS};
use super::list::List;
use super::value::Shape;
use crate::args::{self, Label};

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Policy {
    pub(crate) tables: Vec<Table>,
    /// Each rule comes after those of the tables that it reads. Its position is its id.
    pub(super) rules: Vec<Rule>,
    /// The memberships and roles. Rules that read the same columns share one.
    pub(super) edges: Vec<Edge>,
}

/// A name for the rows of an original table.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Table {
    pub(crate) name: String,
    /// The name in the database's keys.
    pub(crate) original: String,
    /// The exact names of the columns that values keep. `None` keeps all.
    pub(crate) shown: Option<Vec<String>>,
    /// The start of its keys.
    pub(super) prefix: Vec<u8>,
    pub(super) original_prefix: Vec<u8>,
    /// The columns before the primary key.
    pub(super) leading: Vec<String>,
    /// A row is left out unless it meets all of these.
    pub(super) conditions: Vec<Condition>,
    /// A row belongs to the groups of all these rules.
    pub(super) rules: Range<usize>,
    pub(super) layout: Layout,
    /// Whether its only rule inherits from links that name its primary key, and reads no other column. No rule builds on
    /// such a table, so the groups index none of its rows, and ignore changes of rows without a link.
    pub(super) is_linked: bool,
    /// A set is never served. The hub only lists its rows in their groups, to explain rules.
    pub(super) is_set: bool,
}

/// Where the hub has the rows of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Layout {
    /// The table is the only group.
    #[default]
    Whole,
    /// Each key starts with the value of its only group.
    Keyed,
    /// The group precedes the whole key.
    Grouped,
}

/// A test of one column.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Condition {
    pub(super) column: String,
    /// The column must have one of these, or none if the test is negated.
    pub(super) values: HashSet<Constant>,
    /// The values lack it, and rows may have it.
    pub(super) padding: Padding,
    pub(super) is_negated: bool,
}

/// A rule without `claims` and `source` grants all rows that meet its conditions.
#[derive(Debug, PartialEq)]
pub(super) struct Rule {
    pub(super) label: Label,
    pub(super) table: usize,
    /// Whether it also holds without a token.
    pub(super) is_public: bool,
    pub(super) claims: Vec<Claim>,
    /// The own columns that must equal those of the `source`, in the same order.
    pub(super) joined: Vec<Compared>,
    pub(super) source: Option<Source>,
    /// Whether each row is its own parent under another name, as in `issues.id=seen.id`. The primary key then names
    /// the parent, so that a row whose key has NULL or empty text still matches itself.
    pub(super) follows_same_row: bool,
    pub(super) row_conditions: Vec<Condition>,
    pub(super) token_conditions: Vec<args::Condition>,
    /// The edges that must give the user a row.
    pub(super) roles: Vec<usize>,
}

/// A column of a rule's own table.
#[derive(Debug, PartialEq)]
pub(super) struct Compared {
    pub(super) name: String,
    /// Its type, or that of its members.
    pub(super) kind: Kind,
    pub(super) list: Option<List>,
}

/// The comparison of a column with a claim.
#[derive(Debug, PartialEq)]
pub(super) struct Claim {
    pub(super) column: Compared,
    pub(super) path: String,
    /// How the column spells values, if its type tells.
    pub(super) shape: Option<Shape>,
}

/// The other table that a rule compares with.
#[derive(Debug, PartialEq)]
pub(super) enum Source {
    /// Children inherit the groups of the matching rows. The columns identify a row, or everybody has the same rows.
    Parent(Edge),
    /// The user gets the values of this edge.
    Membership(usize),
}

/// The columns through which the rows of a table grant others. A role has none.
#[derive(Debug, PartialEq)]
pub(super) struct Edge {
    pub(super) table: usize,
    /// Each has the type of the column that it is compared with.
    pub(super) columns: Vec<(String, Kind)>,
}

impl Policy {
    pub(crate) fn has_rules(&self) -> bool {
        !self.rules.is_empty()
    }

    pub(crate) fn table(&self, name: &str) -> Option<&Table> {
        self.tables.iter().find(|table| table.name == name)
    }

    /// The keys that a mirror needs beside the served ones.
    pub(crate) fn members(&self) -> Option<Selector> {
        self.tables
            .iter()
            .any(Table::is_grouped)
            .then(|| Selector::prefix(MEMBERS))
    }

    /// Whether a rule has lost its parent, because the compared columns no longer cover that table's key.
    pub(crate) fn has_lost_parent(&self, earlier: &Self) -> bool {
        let mut pairs = self.rules.iter().zip(&earlier.rules);
        pairs.any(|(now, before)| before.parent().is_some() && now.parent().is_none())
    }

    pub(super) fn rules_for(&self, table: usize) -> &[Rule] {
        &self.rules[self.tables[table].rules.clone()]
    }

    /// The table and the columns that a rule compares with.
    pub(super) fn source<'a>(&'a self, rule: &'a Rule) -> Option<&'a Edge> {
        Some(match rule.source.as_ref()? {
            Source::Parent(parent) => parent,
            Source::Membership(edge) => &self.edges[*edge],
        })
    }

    /// The tables whose rows grant those of others.
    pub(super) fn granting(&self) -> impl Iterator<Item = usize> {
        let parents = self.rules.iter().filter_map(Rule::parent);
        parents.chain(&self.edges).map(|edge| edge.table)
    }

    /// Whether a rule passes a group of its parent on.
    pub(super) fn inherits(&self, rule: &Rule, group: &Group) -> bool {
        !rule.is_public || self.rules[group.rule()].is_public
    }

    /// Whether a table has one rule, which gives each user the same rows without a membership.
    pub(super) fn is_shared(&self, table: usize) -> bool {
        let [only] = self.rules_for(table) else {
            return false;
        };
        let has_shared_source = match &only.source {
            None => true,
            Some(Source::Parent(parent)) => self.is_shared(parent.table),
            Some(Source::Membership(_)) => false,
        };
        only.is_public || (!only.tests_user() && has_shared_source)
    }

    /// Whether each rule of a table may give different rows to different users.
    pub(super) fn depends_on_user(&self, table: usize) -> bool {
        self.rules_for(table).iter().all(|rule| {
            rule.tests_user()
                || self
                    .source(rule)
                    .is_some_and(|source| self.depends_on_user(source.table))
        })
    }
}

impl Rule {
    pub(super) fn parent(&self) -> Option<&Edge> {
        match &self.source {
            Some(Source::Parent(parent)) => Some(parent),
            _ => None,
        }
    }

    pub(super) fn compared(&self) -> impl Iterator<Item = &Compared> {
        self.claims
            .iter()
            .map(|claim| &claim.column)
            .chain(&self.joined)
    }

    pub(super) fn tests_user(&self) -> bool {
        !self.claims.is_empty() || !self.token_conditions.is_empty() || !self.roles.is_empty()
    }
}

impl Layout {
    /// The cheapest layout for a table with these rules, whose keys may start with the compared column.
    pub(super) fn choose(rules: &[Rule], starts_with_group: bool) -> Self {
        let [only] = rules else {
            return Self::Grouped;
        };
        match Vec::from_iter(only.compared())[..] {
            _ if only.parent().is_some() || !only.row_conditions.is_empty() => Self::Grouped,
            [] => Self::Whole,
            [_] if starts_with_group => Self::Keyed,
            _ => Self::Grouped,
        }
    }
}

impl Table {
    /// Whether the database has lost the table. `rows` then still has its last ones.
    pub(super) fn is_missing(&self, rows: &View) -> bool {
        rows.missing()
            .is_some_and(|missing| missing.matches(&self.original_prefix))
    }

    pub(super) fn is_grouped(&self) -> bool {
        self.layout == Layout::Grouped
    }

    /// The start of the keys under which the hub publishes a group's changes.
    pub(super) fn watched_prefix(&self, group: &Group) -> Vec<u8> {
        match self.layout {
            Layout::Whole => self.prefix.clone(),
            Layout::Keyed => [&self.prefix[..], &group.values().before(b"")].concat(),
            Layout::Grouped => group.change_key(&self.prefix),
        }
    }

    /// The start of a group's keys in the mirror.
    pub(super) fn mirrored_prefix(&self, group: &Group) -> Vec<u8> {
        if self.is_grouped() {
            group.member_key(b"")
        } else {
            self.watched_prefix(group)
        }
    }
}
