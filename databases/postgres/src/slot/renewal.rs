//! The renewal of fingerprints, by the owner of the publication: in each `install`, and in a consumer's check of each second.
//!
//! A fingerprint that matches gets today's files, `xmin`s, labels and partitions. It also gets each new column that is still empty,
//! because all values of that column will come as changes. The catalog is read before the search for a value, so a migration
//! in between makes the renewed fingerprint fail.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_identifier;

use super::record::Record;
use super::state::{Publication, SlotName};
use super::today::{Column, Today};
use crate::catalog::PREAMBLE;
use crate::catalog::name::Name;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::upkeep::LOCK_TIMEOUT;
use crate::warning::warn_once;

/// The settings of a renewal's statements.
pub(super) struct Limits {
    search: &'static str,
    write: &'static str,
}

impl Limits {
    pub(super) const INSTALL: Self = Self {
        search: "",
        write: LOCK_TIMEOUT,
    };
    /// A consumer delivers nothing meanwhile, so it must not wait long for a table, a lock or a standby.
    pub(super) const CONSUMER: Self = Self {
        search: "SET LOCAL statement_timeout = '2s';",
        write: "SET LOCAL lock_timeout = '100ms'; SET LOCAL synchronous_commit = local;",
    };
}

/// Renews each fingerprint that matches, both on the server and in `publication`.
pub(super) async fn renew(
    db: &mut Connection,
    slot: &SlotName,
    publication: &mut Publication,
    limits: &Limits,
) -> Result<(), Error> {
    let Some(record) = &mut publication.record else {
        return Ok(());
    };
    let mut renewed = Vec::new();
    for member in &publication.members {
        let Some(table) = publication.tables.get(&member.oid) else {
            continue;
        };
        let Ok(matching) = record.matching(table) else {
            continue;
        };
        let mut fingerprint = matching.renewed(table);
        for column in matching.new_columns(table) {
            if is_empty(db, &member.name(), column, limits).await? {
                fingerprint.accept(column);
            }
        }
        if record.fingerprints.get(&table.membership) != Some(&fingerprint) {
            renewed.push((table, fingerprint));
        }
    }
    if renewed.is_empty() {
        return Ok(());
    }
    Record::update(db, &slot.publication(), limits.write, |stored| {
        for (table, fingerprint) in &renewed {
            // An `install` may have ordered a load or changed the list during the search.
            if stored.ordered_at(table.oid) == record.ordered_at(table.oid)
                && stored.lists.get(&table.oid) == record.lists.get(&table.oid)
            {
                stored
                    .fingerprints
                    .insert(table.membership, fingerprint.clone());
            }
        }
    })
    .await?;
    for (table, fingerprint) in renewed {
        record.fingerprints.insert(table.membership, fingerprint);
    }
    Ok(())
}

/// Whether a search proves that a column is `NULL` in every row. A time limit or a missing right can prevent that.
async fn is_empty(
    db: &mut Connection,
    table: &Name,
    column: &Column,
    limits: &Limits,
) -> Result<bool, Error> {
    // With a stricter isolation, a table would look empty after a rewrite for whose lock the search has waited.
    // With row security, the search fails instead of missing rows.
    // Unlike `IS NOT NULL`, `num_nonnulls` also finds a composite value with a `NULL` field.
    let sql = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {PREAMBLE} SET LOCAL lock_timeout = 0; SET LOCAL row_security = off; {}
        SELECT EXISTS(SELECT FROM {} WHERE num_nonnulls({}) = 1)",
        limits.search,
        table.sql(),
        escape_identifier(&column.name)
    );
    match db.query_one(&sql).await {
        Ok([exists]) => Ok(exists == "f"),
        Err(error @ Error::Server { .. }) => {
            warn_once(&format!(
                "cannot tell whether column {:?} of table {table} is empty: {error}",
                column.name
            ));
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// The pace of a consumer's renewals. It tries at once after each migration or grant, and ever more rarely while the catalog stays the same.
#[derive(Default)]
pub(super) struct Pace {
    /// The tables at the last check.
    catalog: BTreeMap<u32, Today>,
    /// The number of checks that have found this catalog.
    checks: u32,
}

impl Pace {
    /// Counts a check, and returns whether it should renew the record.
    pub(super) fn count_check(&mut self, publication: &Publication) -> bool {
        if publication.tables != self.catalog {
            self.catalog.clone_from(&publication.tables);
            self.checks = 0;
        }
        self.checks = self.checks.wrapping_add(1);
        // A search delays the changes, and the server logs each refusal, so the pauses double up to about a minute.
        self.checks.is_power_of_two() || self.checks.is_multiple_of(64)
    }
}
