//! The comment of a slot's publication, which only its owner can write.
//!
//! | version | slot |
//! | --- | --- |
//! | 1 | has only changes |
//! | 2 | also has a state. Releases that know only version 1 would confirm past its load, and refuse it |
//! | 3 | also has orders of single tables, since its last whole load. Releases that know only version 2 refuse it too |

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_literal;
use serde::{Deserialize, Serialize};

use super::copied::Copied;
use super::difference::Difference;
use super::loaded::{Current, Keys, Structures};
use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::upkeep::LOCK_TIMEOUT;

const WITHOUT_STATE: u64 = 1;
const WITH_STATE: u64 = 2;
const WITH_PARTIAL_LOADS: u64 = 3;

/// Begins a transaction that writes the record. With a stricter default, it would miss an order from before its lock.
pub(super) const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;";

/// Whether a load was ordered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The slot has no state.
    Never,
    /// An `install` has yet to write the first request, and consumers wait for that.
    Owed,
    /// The newest whole load begins with the message at this position. Any role may write messages, but none at that place.
    At(u64),
}

#[derive(Deserialize, Serialize)]
pub(super) struct Record {
    version: u64,
    pub(super) publication: u32,
    pub(super) xmin: String,
    /// The name of each table at that time, by its membership.
    pub(super) tables: BTreeMap<u32, String>,
    /// The oid of each table, by its membership. Earlier releases have not recorded it.
    #[serde(default)]
    oids: BTreeMap<u32, u32>,
    /// The names that earlier records had for a table, by its oid. They stay after it has left, because its changes may still wait.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) former_names: BTreeMap<u32, BTreeSet<String>>,
    /// The oids of the tables that had no key.
    #[serde(default)]
    pub(super) keyless: Vec<u32>,
    /// Whether the owner has seen the slot exist. Without it, a missing slot may be the second step of a first install.
    #[serde(default)]
    pub(super) had_slot: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<u64>,
    /// The position of each table's newest order since that load, by its oid. A finished load stays listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) partial: BTreeMap<u32, u64>,
    #[serde(default, skip_serializing_if = "Keys::is_empty")]
    loaded: Keys,
    #[serde(default, skip_serializing_if = "Structures::is_empty")]
    pub(super) structures: Structures,
}

/// What a consumer knows about its copy of a table.
pub(super) struct CopyNote<'a> {
    pub(super) table: &'a Current,
    /// The position of the order with which that copy began.
    pub(super) order: u64,
    pub(super) copied: Copied,
}

impl Record {
    pub(super) fn parse(comment: &str) -> Option<Self> {
        let record: Self = serde_json::from_str(comment).ok()?;
        (WITHOUT_STATE..=WITH_PARTIAL_LOADS)
            .contains(&record.version)
            .then_some(record)
    }

    pub(super) fn later_version(comment: &str) -> Option<u64> {
        let record: serde_json::Value = serde_json::from_str(comment).ok()?;
        record["version"]
            .as_u64()
            .filter(|version| *version > WITH_PARTIAL_LOADS)
    }

    pub(super) fn order(&self) -> Order {
        if self.version == WITHOUT_STATE {
            return Order::Never;
        }
        self.load.map_or(Order::Owed, Order::At)
    }

    /// Reads the tables that loads are compared with, by their oids. A slot without a load has none.
    pub(super) async fn read_tables(
        &self,
        db: &mut Connection,
    ) -> Result<BTreeMap<u32, Current>, Error> {
        if self.load.is_none() {
            return Ok(BTreeMap::new());
        }
        let tables = Current::read_all(db, self.publication).await?;
        Ok(tables.into_iter().map(|table| (table.oid, table)).collect())
    }

    /// Compares a table with its newest load.
    pub(super) fn difference(&self, table: &Current) -> Option<Difference> {
        table.difference(&self.loaded, &self.structures)
    }

    /// The position of the newest order that includes a table.
    pub(super) fn ordered_at(&self, table: u32) -> Option<u64> {
        self.partial.get(&table).copied().or(self.load)
    }

    /// Returns a query for the record of a publication as it is now, without a state.
    pub(super) fn query(publication: &str) -> String {
        let key_index = key_index("prrelid", &Preference::default());
        format!(
            "SELECT json_build_object('version', {WITHOUT_STATE}, 'publication', p.oid::int8, 'xmin', p.xmin,
            'oids', (SELECT coalesce(json_object_agg(oid, prrelid::int8), json_build_object()) FROM pg_publication_rel WHERE prpubid = p.oid),
            'keyless', ARRAY(SELECT prrelid::int8 FROM pg_publication_rel WHERE prpubid = p.oid AND NOT EXISTS{key_index}),
            'tables', (SELECT coalesce(json_object_agg(r.oid, concat_ws('.', quote_ident(nullif(nspname, 'public')),
                quote_ident(relname))), json_build_object()) FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid
                JOIN pg_namespace n ON n.oid = relnamespace WHERE prpubid = p.oid))::text
            FROM pg_publication p WHERE pubname = '{publication}'"
        )
    }

    /// Records the publication as it is now. Without an `order`, the recorded one stays.
    ///
    /// The caller has begun a transaction with our settings.
    pub(super) async fn write(
        db: &mut Connection,
        publication: &str,
        order: Option<Order>,
    ) -> Result<(), Error> {
        let mut record = Self::renewed(db, publication).await?;
        if order.unwrap_or(record.order()) != Order::Never {
            lock(db, publication).await?;
            record = Self::renewed(db, publication).await?;
        }
        if let Some(order) = order {
            (record.version, record.load) = match order {
                Order::Never => (WITHOUT_STATE, None),
                Order::Owed => (WITH_STATE, None),
                Order::At(position) => (WITH_STATE, Some(position)),
            };
            record.partial.clear();
            record.loaded.clear();
            record.structures = Structures::default();
            for table in record.read_tables(db).await?.into_values() {
                table.note_load(&mut record.loaded, &mut record.structures);
            }
        }
        record.store(db, publication).await
    }

    /// Records the order at `position` for these tables. It renews nothing else, so it accepts no gap.
    pub(super) async fn add_order(
        db: &mut Connection,
        publication: &str,
        tables: &[u32],
        position: u64,
    ) -> Result<(), Error> {
        let changed = || {
            Error::invalid("the slot or its tables have changed meanwhile: run the command again")
        };
        lock(db, publication).await?;
        let (mut current, stored) = Self::read(db, publication).await?;
        let mut record = stored
            .filter(|record| record.load.is_some())
            .ok_or_else(changed)?;
        let mut members = Current::read_all(db, record.publication).await?;
        members.retain(|member| tables.contains(&member.oid));
        let is_renamed = |member: &Current| record.difference(member) == Some(Difference::Name);
        if members.len() < tables.len() || members.iter().any(is_renamed) {
            return Err(changed());
        }
        record.version = WITH_PARTIAL_LOADS;
        for member in members {
            record.partial.insert(member.oid, position);
            record.oids.insert(member.membership, member.oid);
            record
                .tables
                .extend(current.tables.remove_entry(&member.membership));
            member.note_load(&mut record.loaded, &mut record.structures);
        }
        record.store(db, publication).await
    }

    /// Records that the slot exists. It renews nothing else, so it accepts no gap.
    pub(super) async fn note_slot(db: &mut Connection, publication: &str) -> Result<(), Error> {
        db.execute(&format!("{BEGIN} {PREAMBLE} {LOCK_TIMEOUT}"))
            .await?;
        lock(db, publication).await?;
        if let (_, Some(mut record)) = Self::read(db, publication).await? {
            record.had_slot = true;
            record.store(db, publication).await?;
        }
        db.execute("COMMIT").await
    }

    /// Records a consumer's copies, except those whose tables have got a newer order. It renews nothing else, so it accepts no gap.
    pub(super) async fn note_copies(
        db: &mut Connection,
        publication: &str,
        notes: Vec<CopyNote<'_>>,
    ) -> Result<(), Error> {
        let write = async {
            // The consumer delivers nothing meanwhile, so it must not wait for a lock or a standby.
            db.execute(&format!(
                "{BEGIN} {PREAMBLE} SET LOCAL lock_timeout = '100ms'; SET LOCAL synchronous_commit = local"
            ))
            .await?;
            lock(db, publication).await?;
            let (_, Some(mut record)) = Self::read(db, publication).await? else {
                return Ok(());
            };
            for note in notes {
                if record.ordered_at(note.table.oid) == Some(note.order) {
                    record.structures.note_copy(note.table, note.copied);
                }
            }
            record.store(db, publication).await
        };
        let written = write.await;
        // This rolls a failed transaction back.
        written.and(db.execute("COMMIT").await)
    }

    async fn store(&self, db: &mut Connection, publication: &str) -> Result<(), Error> {
        let text = serde_json::to_string(self).expect("a record is plain data");
        db.execute(&format!(
            "COMMENT ON PUBLICATION {publication} IS {}",
            escape_literal(&text)
        ))
        .await
    }

    /// Returns the record of the publication as it is now, with the recorded order.
    async fn renewed(db: &mut Connection, publication: &str) -> Result<Self, Error> {
        let (current, stored) = Self::read(db, publication).await?;
        let Some(mut stored) = stored else {
            return Ok(current);
        };
        for (membership, name) in &stored.tables {
            let oid = stored.oids.get(membership).or(current.oids.get(membership));
            if let Some(oid) = oid.filter(|_| current.tables.get(membership) != Some(name)) {
                stored
                    .former_names
                    .entry(*oid)
                    .or_default()
                    .insert(name.clone());
            }
        }
        Ok(Self {
            xmin: current.xmin,
            tables: current.tables,
            oids: current.oids,
            keyless: current.keyless,
            ..stored
        })
    }

    /// Returns the record of the publication as it is now, and the stored one.
    async fn read(db: &mut Connection, publication: &str) -> Result<(Self, Option<Self>), Error> {
        let sql = format!(
            "SELECT ({}), obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = '{publication}'",
            Self::query(publication)
        );
        let [current, comment] = db
            .query(&sql)
            .await?
            .pop()
            .ok_or_else(Error::schema_changed)?;
        let current = Self::parse(&current).ok_or_else(Error::malformed)?;
        let stored =
            Self::parse(&comment).filter(|stored| stored.publication == current.publication);
        Ok((current, stored))
    }
}

/// Keeps two runs of `install` from overwriting each other's orders, until the transaction ends.
async fn lock(db: &mut Connection, publication: &str) -> Result<(), Error> {
    db.execute(&format!(
        "SELECT pg_advisory_xact_lock(hashtextextended('{publication}', 0))"
    ))
    .await
}
