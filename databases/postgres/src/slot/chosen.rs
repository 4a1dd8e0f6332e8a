//! The columns of `--columns`, and their places in a change from before or after a migration.
//!
//! A change in the stream has only the names that its columns had when it was committed.
//!
//! - A *chosen column* is one of today's columns that the user has named.
//! - Its *namesake* is the change's column of the same name, which may be another column.
//! - Its *pair* is the change's column that [certainly is](Identity) the chosen one, whatever its name. That is known for an unaltered
//!   column. An altered one needs as many names between its unaltered neighbours as the catalog has columns there, so a rename
//!   with an add right behind it has no pair.
//! - A *former name* is the user's word that the column had this name: `NEW:=OLD`. `NEW:=` says that the column is new.
//!
//! For example, a change has `id, body`. Then `body` is renamed to `text`, and the user chooses `text`. The change has no
//! namesake, but `body` is its pair, so its value passes as `text`. After a drop and an add, there is no pair either. That may
//! still be a rename, and a guess would confirm the change without its value, so the consumer stops until the user says `text:=body`.
//!
//! Three times matter: the change's commit, the consumer's start, and *today*, when the catalog was last read. A *backlog* has
//! changes from before the start. The first rule that applies decides:
//!
//! | rule | the change has | example | result |
//! | --- | --- | --- | --- |
//! | 1 | a pair with the chosen or a former name | no migration; a rename with `text:=body` | the pair |
//! | 2 | a namesake that the user asks for | `text:=text` | the namesake |
//! | 3 | a former name | a drop and an add, with `text:=body` | that column, if it settles a [doubt](super::identity), or no other name competes |
//! | 4 | a namesake that may be the chosen column | a new type, by a drop and an add | the namesake, unless the column is in doubt |
//! | 5 | a pair with another name | a rename | the pair, unless there also is a namesake |
//! | 6 | none of these | an added column | no value, if the column certainly is new. Otherwise the consumer stops |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::access::Access;
use super::identity::{Doubts, Identity, find_pair};
use super::state::{Member, Publication, SlotName};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::describe_for_slot;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

/// A name that a chosen column has had, according to the user.
#[derive(Clone, Debug)]
pub(super) struct FormerName {
    pub(super) table: Name,
    pub(super) column: String,
    /// `None` if the column is new.
    pub(super) name: Option<String>,
}

pub(super) struct ChosenTable {
    /// The table and its partitions, which the slot may have had by themselves. The OIDs find the table after a
    /// rename. The name finds it after it is recreated.
    pub(super) oids: Vec<u32>,
    pub(super) name: Name,
    pub(super) columns: Columns,
    pub(super) named: Vec<ChosenColumn>,
}

pub(super) struct ChosenColumn {
    pub(super) name: String,
    /// The table's oid and the column's number at the consumer's start. They find the column after a rename.
    pub(super) table: u32,
    pub(super) number: u16,
    pub(super) former_names: Vec<Option<String>>,
}

/// Where a change has a chosen column.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    At(usize),
    /// The column was added later.
    New,
    /// The role may no longer read it.
    Revoked,
    /// The change has it in a column that may have been hidden from the role.
    Hidden,
    /// The table no longer has it.
    Dropped,
    /// The change has several of its names, and its position does not decide.
    Contested,
    /// Neither the catalog nor the user tells what has happened to it.
    Unknown,
}

/// The numbers of the columns that had the chosen names at first, by the oids of their tables. All connections of one `Slot` share them.
pub(super) type FirstNumbers = Arc<Mutex<BTreeMap<u32, BTreeSet<u16>>>>;

impl ChosenTable {
    /// Fails if a chosen name has passed to a column that was not chosen at first.
    ///
    /// The catalog does not show whether that column was hidden under another name meanwhile. The error is final, because only
    /// the user can tell a secret from the successor of a chosen column.
    pub(super) fn require_same_columns(
        &self,
        oid: u32,
        access: &Access,
        first: &FirstNumbers,
    ) -> Result<(), Error> {
        let mut columns = self.named.iter().filter_map(|own| access.column(&own.name));
        let mut first = first.lock();
        let numbers = columns.clone().map(|column| column.number);
        let first = first.entry(oid).or_insert_with(|| numbers.collect());
        let Some(column) = columns.find(|column| !first.contains(&column.number)) else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "another column of table {} has taken the chosen name {:?}. If it is a secret, take that name out of --columns \
             now: a restart or a spare consumer delivers the column, unless `install --columns` has recorded a list without it",
            self.name, column.name
        )))
    }
}

impl ChosenColumn {
    /// Looks for the column among the `names` of a change. `chosen` has all chosen columns of its table.
    pub(super) fn find(
        &self,
        access: &Access,
        chosen: &[Self],
        names: &[&str],
        identities: &[Identity<'_>],
        doubts: &Doubts,
    ) -> Place {
        // Today's column with the number that the chosen one had at the consumer's start.
        let original = access.column_at(self.table, self.number);
        // Two chosen columns may have swapped their names since. The name wins.
        let current = access.column(&self.name).or(original);
        let former_names = self.valid_former_names(access);

        // These are positions in the change.
        let pair = current.and_then(|column| find_pair(identities, column));
        let namesake = names.iter().position(|name| *name == self.name);
        let find = |name: &String| find_former(access, names, name);
        let former = BTreeSet::from_iter(former_names.iter().flatten().filter_map(find));
        let doubt = current.and_then(|column| doubts.get(&column.number));
        let if_readable =
            |position: usize| match identities[position].is_readable(names[position], access) {
                Some(true) => Place::At(position),
                _ if current.is_some_and(|column| !column.is_shown()) => Place::Revoked,
                _ => Place::Hidden,
            };

        // Rule 1: the catalog and a name agree.
        let agreed = pair.filter(|position| pair == namesake || former.contains(position));
        // Rule 2: `text:=text` makes the namesake a former name. Only the user knows which column the application was
        // writing, so that word overrides the catalog. In a doubt, a second former name contests it.
        let is_contested = doubt.is_some() && former.len() > 1;
        let requested = namesake.filter(|position| former.contains(position) && !is_contested);
        if let Some(position) = agreed.or(requested) {
            return if_readable(position);
        }
        // Rule 3, as after Prisma's drop and add.
        if let Some(&position) = former.first() {
            let rivals = Vec::from_iter(former.into_iter().skip(1).chain(namesake));
            return by_former_name(access, names, position, &rivals, pair, doubt);
        }
        // Rule 4. Leaving out a namesake that is the chosen column would lose a value, so only certainty counts against it.
        if let Some(position) = namesake.filter(|_| doubt.is_none()) {
            // The original was renamed or dropped while the consumer ran, so the consumer follows the name.
            let original_lost_name = original.is_none_or(|column| column.name != self.name);
            if original_lost_name || !is_foreign(&identities[position], names, chosen) {
                return if_readable(position);
            }
        }
        // The column was dropped while the consumer ran.
        let Some(current) = current else {
            return Place::Dropped;
        };
        match pair {
            // The namesake may be a secret. If it may also be the chosen column, a leftover `NEW:=` must not discard its value.
            _ if namesake.is_some_and(|position| fits(doubt, position)) => Place::Unknown,
            // Rule 5. If the change has both columns, only the user knows which one was in use.
            Some(_) if namesake.is_some() => Place::Unknown,
            Some(position) => if_readable(position),
            // Rule 6. The user says that the column is new, or it follows all columns of the change.
            None if former_names.contains(&None) || access.was_added_after(current, names) => {
                Place::New
            }
            // A drop and an add without a former name, or a new column beside a drop or a rename.
            None => Place::Unknown,
        }
    }

    /// Returns no former names if the column was renamed or dropped after the consumer's start. The user could not know of that.
    fn valid_former_names(&self, access: &Access) -> &[Option<String>] {
        let column = access
            .column_at(self.table, self.number)
            .or_else(|| access.column(&self.name));
        if column.is_some_and(|column| column.name == self.name) {
            &self.former_names
        } else {
            &[]
        }
    }
}

/// Whether a column that is in `doubt` may have this position.
fn fits(doubt: Option<&Range<usize>>, position: usize) -> bool {
    doubt.is_some_and(|range| range.contains(&position))
}

/// Decides whether the value of the former name at `position` may pass. A *rival* is the namesake, or a second former name.
fn by_former_name(
    access: &Access,
    names: &[&str],
    position: usize,
    rivals: &[usize],
    pair: Option<usize>,
    doubt: Option<&Range<usize>>,
) -> Place {
    // The table has the former name again, so that name may mean another column, unless the position leaves no choice.
    let places = || (0..names.len()).filter(|place| fits(doubt, *place));
    let may_be_elsewhere = doubt.is_some() && !places().eq([position]);
    if access.has_column(names[position]) && (pair.is_some() || may_be_elsewhere) {
        return Place::Contested;
    }
    // With a rival, either name may have belonged to another column at that time, unless only this one fits a doubt.
    let settles = fits(doubt, position) && !rivals.iter().any(|rival| fits(doubt, *rival));
    if !settles && !rivals.is_empty() {
        return Place::Contested;
    }
    // The catalog no longer has the rights to a dropped column, so the role must be able to read all columns. Otherwise, the column
    // must not be new, or `last4:=ssn` would find the secret after `DROP ssn` and `ADD last4`. No other lost name may fit either:
    // after `DROP ssn`, `RENAME masked TO ssn` and `RENAME ssn TO tax`, the true `tax:=ssn` would find the secret.
    let is_only = places().all(|other| other == position || access.has_column(names[other]));
    let may_be_new = fits(doubt, names.len());
    if access.hides_nothing() || (settles && is_only && !may_be_new) {
        Place::At(position)
    } else {
        Place::Hidden
    }
}

/// Whether a namesake certainly is another column, whose value may be a secret. After `RENAME ssn TO old_ssn` and `ADD ssn`, that
/// takes an unaltered column between the two. Without one, the column is in doubt, unless both are shown.
fn is_foreign(identity: &Identity<'_>, names: &[&str], chosen: &[ChosenColumn]) -> bool {
    let Identity::Certain(other) = identity else {
        return false;
    };
    // If two chosen columns have swapped their names, both values pass anyway, so each keeps the name that it was committed with.
    let is_swap = names.contains(&&*other.name) && chosen.iter().any(|one| one.name == other.name);
    !is_swap
}

/// Finds a former name in a change. If the table has lost that name, the catalog cannot tell its spelling, so any letter case matches.
fn find_former(access: &Access, names: &[&str], wanted: &str) -> Option<usize> {
    let is_similar = |name: &&str| name.eq_ignore_ascii_case(wanted) && !access.has_column(name);
    names
        .iter()
        .position(|name| *name == wanted)
        .or_else(|| names.iter().position(is_similar))
}

pub(super) async fn find_chosen(
    db: &mut Connection,
    plan: &Plan,
    former_names: &[FormerName],
    publication: &Publication,
    slot: &SlotName,
) -> Result<Vec<ChosenTable>, Error> {
    let plan = plan.resolve(db).await?;
    // The last list would replace the others, whose values a slot never delivers again.
    plan.require_single_lists()?;
    let mut chosen = Vec::new();
    let tables = describe_for_slot(db, &plan.tables).await?;
    for (table, choice) in tables.into_iter().zip(&plan.tables) {
        let is_its_parent = |member: &&Member| member.partitions.contains(&table.oid);
        if let Some(parent) = publication.members.iter().find(is_its_parent) {
            return Err(table.unfit(format!(
                "its changes come as those of {}: choose the columns of that table",
                parent.name()
            )));
        }
        if publication
            .members
            .iter()
            .all(|member| member.oid != table.oid)
        {
            return Err(table.unfit(format!(
                "slot {slot} does not have it: check its schema, or install it there"
            )));
        }
        let named = table.columns.iter().filter(|column| {
            choice.columns != Columns::All && choice.columns.contains(&column.name)
        });
        let named = named.map(|column| ChosenColumn {
            name: column.name.clone(),
            table: table.oid,
            number: column.number,
            former_names: Vec::new(),
        });
        chosen.push(ChosenTable {
            named: named.collect(),
            oids: [&[table.oid], &table.descendants[..]].concat(),
            name: table.name,
            columns: choice.columns.clone(),
        });
    }
    for former in former_names {
        let name = plan.qualify(&former.table);
        let tables = chosen.iter_mut().filter(|table| table.name == name);
        let mut columns = tables.flat_map(|table| &mut table.named);
        let Some(column) = columns.find(|column| column.name == former.column) else {
            return Err(Error::invalid(format!(
                "column {:?} of table {name} has a former name, but is not chosen: choose it",
                former.column
            )));
        };
        column.former_names.push(former.name.clone());
    }
    Ok(chosen)
}
