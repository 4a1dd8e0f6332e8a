//! The comment of a slot's publication, which only its owner can write.
//!
//! | version | slot |
//! | --- | --- |
//! | 1 | has only changes |
//! | 2 | also has a state |
//! | 3 | also has orders of single tables, since its last whole load |
//! | 4 | any slot. Earlier releases erase the fields that they do not know, so they must refuse it |
//!
//! Only `install` raises the version. Other writers keep the fields of an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_literal;
use serde::{Deserialize, Serialize};

use super::difference::Difference;
use super::fingerprint::{Fingerprint, Origin};
use super::structure::Structure;
use super::today::Today;
use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::follow::read::END_OF_LOG;

const VERSION: u64 = 4;

/// These surround the name of a slot in that of its publication. Earlier releases drop what starts with `kvwatch_`.
pub(super) const BEFORE: &str = "slot_";
pub(super) const AFTER: &str = "_kvwatch";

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
    /// The end of the log when a table was found to have left, by the table's name. Its changes wait until the slot has passed that position.
    #[serde(default)]
    pub(super) departed: BTreeMap<String, u64>,
    /// The oids of the tables that had no key.
    #[serde(default)]
    pub(super) keyless: Vec<u32>,
    /// Whether the owner has seen the slot exist. Without it, a missing slot may be the second step of a first install.
    #[serde(default)]
    pub(super) had_slot: bool,
    #[serde(default)]
    has_state: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<u64>,
    /// The position of each table's newest order since that load, by its oid. A finished load stays listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) partial: BTreeMap<u32, u64>,
    /// The name and the key of each table at its load, by its membership.
    #[serde(default)]
    loaded: BTreeMap<u32, String>,
    /// The fingerprint of each loaded table, by its membership.
    #[serde(default)]
    pub(super) fingerprints: BTreeMap<u32, Fingerprint>,
    /// The numbers of the columns that the consumer [must show](super::lists), by the table's oid.
    ///
    /// A list keeps a dropped column, whose name a secret may take. After a restore, an empty list stops each consumer.
    #[serde(default)]
    pub(super) lists: BTreeMap<u32, BTreeSet<u16>>,
    /// The numbers of the columns that a consumer of 5c449302 has left out since the table's load, by its membership.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    omitted: BTreeMap<u32, BTreeSet<u16>>,
    /// Stands in for a missing fingerprint, by the table's membership. A record of 162b1c42 has neither.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    structures: BTreeMap<u32, Structure>,
}

impl Record {
    pub(super) fn parse(comment: &str) -> Option<Self> {
        let mut record: Self = serde_json::from_str(comment).ok()?;
        record.has_state |= matches!(record.version, 2 | 3);
        (1..=VERSION).contains(&record.version).then_some(record)
    }

    pub(super) fn later_version(comment: &str) -> Option<u64> {
        let record: serde_json::Value = serde_json::from_str(comment).ok()?;
        record["version"]
            .as_u64()
            .filter(|version| *version > VERSION)
    }

    pub(super) fn order(&self) -> Order {
        if !self.has_state {
            return Order::Never;
        }
        self.load.map_or(Order::Owed, Order::At)
    }

    /// Reads the tables that loads are compared with, by their oids. A slot without a load has none.
    pub(super) async fn read_tables(
        &self,
        db: &mut Connection,
    ) -> Result<BTreeMap<u32, Today>, Error> {
        if self.load.is_none() {
            return Ok(BTreeMap::new());
        }
        Today::read_all(db, self.publication, !self.structures.is_empty()).await
    }

    /// Returns the table's fingerprint if the table matches it, apart from new columns.
    pub(super) fn matching(&self, table: &Today) -> Result<Fingerprint, Difference> {
        match self.loaded.get(&table.membership) {
            Some(key) if *key == table.key => {}
            Some(key) if table_in(key) != table_in(&table.key) => return Err(Difference::Name),
            _ => return Err(Difference::Key),
        }
        if let Some(fingerprint) = self.fingerprints.get(&table.membership) {
            return fingerprint.compare(table).map(|()| fingerprint.clone());
        }
        match self.structures.get(&table.membership) {
            Some(structure) => structure.convert(table),
            None => Ok(Fingerprint::new(table, None, Origin::Converted)),
        }
    }

    /// Compares a table with its newest load.
    pub(super) fn difference(&self, table: &Today) -> Option<Difference> {
        let fingerprint = match self.matching(table) {
            Ok(fingerprint) => fingerprint,
            Err(difference) => return Some(difference),
        };
        // The first list after an upgrade can leave out an omitted column without a load.
        let omitted = self.omitted.get(&table.membership);
        if omitted.is_some_and(|omitted| omitted.iter().any(|number| fingerprint.expects(*number)))
        {
            return Some(Difference::Columns);
        }
        let name = fingerprint.new_columns(table).first()?.name.clone();
        Some(Difference::NewColumn(name))
    }

    /// The columns that the consumer of a release without lists has shown. A first list of those needs no load.
    pub(super) fn inherited(&self, table: &Today) -> BTreeSet<u16> {
        let matching = self.matching(table).ok();
        let inherited = matching.and_then(|fingerprint| fingerprint.inherited());
        inherited.unwrap_or_default()
    }

    /// The position of the newest order that includes a table.
    pub(super) fn ordered_at(&self, table: u32) -> Option<u64> {
        self.partial.get(&table).copied().or(self.load)
    }

    /// Returns a query for the record of a publication as it is now, without a state.
    pub(super) fn query(publication: &str) -> String {
        let key_index = key_index("prrelid", &Preference::default());
        format!(
            "SELECT json_build_object('version', {VERSION}, 'publication', p.oid::int8, 'xmin', p.xmin,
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
        lock(db, publication).await?;
        let mut record = Self::renewed(db, publication).await?;
        if let Some(order) = order {
            (record.has_state, record.load) = match order {
                Order::Never => (false, None),
                Order::Owed => (true, None),
                Order::At(position) => (true, Some(position)),
            };
            record.partial.clear();
            record.loaded.clear();
            record.fingerprints.clear();
            record.omitted.clear();
            record.structures.clear();
            record.raise_version();
            for table in record.read_tables(db).await?.values() {
                record.note_load(table);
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
        let mut members = record.read_tables(db).await?;
        members.retain(|oid, _| tables.contains(oid));
        let is_renamed = |member: &Today| record.difference(member) == Some(Difference::Name);
        if members.len() < tables.len() || members.values().any(is_renamed) {
            return Err(changed());
        }
        for member in members.values() {
            record.partial.insert(member.oid, position);
            record.oids.insert(member.membership, member.oid);
            record
                .tables
                .extend(current.tables.remove_entry(&member.membership));
            record.note_load(member);
        }
        record.raise_version();
        record.store(db, publication).await
    }

    fn note_load(&mut self, table: &Today) {
        let fingerprint = Fingerprint::new(table, self.lists.get(&table.oid), Origin::Load);
        self.fingerprints.insert(table.membership, fingerprint);
        self.loaded.insert(table.membership, table.key.clone());
        self.omitted.remove(&table.membership);
    }

    /// Sets or clears the list of the table with this oid. A loaded `table` then [usually](Self::inherited) needs a load.
    pub(super) fn set_list(
        &mut self,
        oid: u32,
        list: Option<&BTreeSet<u16>>,
        table: Option<&Today>,
    ) {
        let earlier = match list {
            Some(list) => self.lists.insert(oid, list.clone()),
            None => self.lists.remove(&oid),
        };
        let Some(table) = table else {
            return;
        };
        // The fingerprint already judges a listed column that was dropped.
        let live = |list: &BTreeSet<u16>| list & &table.numbers();
        if earlier.as_ref().map(live) == list.map(live) {
            return;
        }
        let origin = if list.is_some_and(|list| list.is_subset(&self.inherited(table))) {
            Origin::Load
        } else {
            Origin::Relisted
        };
        let fingerprint = Fingerprint::new(table, list, origin);
        self.fingerprints.insert(table.membership, fingerprint);
    }

    pub(super) fn raise_version(&mut self) {
        self.version = VERSION;
        self.structures
            .retain(|membership, _| !self.fingerprints.contains_key(membership));
    }

    /// Edits the stored record, in a transaction with these `settings`. It renews nothing else, so it accepts no gap.
    pub(super) async fn update(
        db: &mut Connection,
        publication: &str,
        settings: &str,
        edit: impl FnOnce(&mut Self),
    ) -> Result<(), Error> {
        let write = async {
            db.execute(&format!("{BEGIN} {PREAMBLE} {settings}"))
                .await?;
            lock(db, publication).await?;
            let (_, Some(mut record)) = Self::read(db, publication).await? else {
                return Ok(());
            };
            edit(&mut record);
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
            if !current.tables.contains_key(membership) {
                let [end] = db.query_one(&format!("SELECT {END_OF_LOG}")).await?;
                stored.departed.insert(name.clone(), number(&end)?);
            }
            let oid = stored.oids.get(membership).or(current.oids.get(membership));
            if let Some(oid) = oid.filter(|_| current.tables.get(membership) != Some(name)) {
                stored
                    .former_names
                    .entry(*oid)
                    .or_default()
                    .insert(name.clone());
            }
        }
        stored
            .fingerprints
            .retain(|membership, _| current.tables.contains_key(membership));
        let is_member = |table: &u32| current.oids.values().any(|oid| oid == table);
        stored.lists.retain(|table, _| is_member(table));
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
            "SELECT ({}), obj_description(oid, 'pg_publication'),
                EXISTS(SELECT FROM pg_replication_slots WHERE concat('{BEFORE}', slot_name, '{AFTER}') = pubname)
            FROM pg_publication WHERE pubname = '{publication}'",
            Self::query(publication)
        );
        let [current, comment, has_slot] = db
            .query(&sql)
            .await?
            .pop()
            .ok_or_else(Error::schema_changed)?;
        let mut current = Self::parse(&current).ok_or_else(Error::malformed)?;
        let Some(stored) = Self::parse(&comment) else {
            return Ok((current, None));
        };
        // A restore into a new cluster can repeat the publication's oid, but it brings no slot.
        if stored.publication == current.publication
            && (has_slot == "t" || stored.xmin == current.xmin)
        {
            return Ok((current, Some(stored)));
        }
        current.take_over(&stored);
        Ok((current, None))
    }

    /// Keeps the facts that outlast a restore or `pg_upgrade`. A state then needs a new load.
    ///
    /// A dump renumbers tables and columns, so each table that had a list gets an empty one.
    fn take_over(&mut self, earlier: &Self) {
        self.has_state = earlier.has_state;
        self.had_slot = earlier.had_slot;
        // A table with an unknown name may be a listed one that was renamed since the last `install`.
        let mut unlisted = earlier.oids.clone();
        unlisted.retain(|_, oid| !earlier.lists.contains_key(oid));
        let unlisted = Vec::from_iter(unlisted.keys().filter_map(|key| earlier.tables.get(key)));
        for (name, oid) in self.tables.values().zip(self.oids.values()) {
            if !earlier.lists.is_empty() && !unlisted.contains(&name) {
                self.lists.insert(*oid, BTreeSet::new());
            }
        }
    }
}

fn table_in(key: &str) -> &str {
    key.rsplit_once('{').map_or(key, |(table, _)| table)
}

/// Keeps the writers of the record from overwriting each other's changes, until the transaction ends.
async fn lock(db: &mut Connection, publication: &str) -> Result<(), Error> {
    db.execute(&format!(
        "SELECT pg_advisory_xact_lock(hashtextextended('{publication}', 0))"
    ))
    .await
}
