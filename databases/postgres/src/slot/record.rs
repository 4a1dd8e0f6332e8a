//! The comment of a slot's publication, which only its owner can write.
//!
//! | version | slot |
//! | --- | --- |
//! | 1 | has only changes |
//! | 2 | also has a state. Releases that know only version 1 would confirm past its load, and refuse it |

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_literal;
use serde::{Deserialize, Serialize};

use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::connection::wire::Connection;
use crate::error::Error;

const WITHOUT_STATE: u64 = 1;
const WITH_STATE: u64 = 2;

/// Whether a load was ordered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The slot has no state.
    Never,
    /// An `install` has yet to write the first request, and consumers wait for that.
    Owed,
    /// The newest load begins with the message at this position. Any role may write messages, but none at that place.
    At(u64),
}

/// The name of each table, with the columns and types of its key, by its membership.
type Keys = BTreeMap<u32, String>;

#[derive(Deserialize, Serialize)]
pub(super) struct Record {
    version: u64,
    pub(super) publication: u32,
    pub(super) xmin: String,
    /// The name of each table at that time, by its membership.
    pub(super) tables: BTreeMap<u32, String>,
    /// The oids of the tables that had no key.
    #[serde(default)]
    pub(super) keyless: Vec<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<u64>,
    /// The keys when that load was ordered.
    #[serde(default, skip_serializing_if = "Keys::is_empty")]
    loaded: Keys,
}

impl Record {
    pub(super) fn parse(comment: &str) -> Option<Self> {
        let record: Self = serde_json::from_str(comment).ok()?;
        [WITHOUT_STATE, WITH_STATE]
            .contains(&record.version)
            .then_some(record)
    }

    pub(super) fn later_version(comment: &str) -> Option<u64> {
        let record: serde_json::Value = serde_json::from_str(comment).ok()?;
        record["version"]
            .as_u64()
            .filter(|version| *version > WITH_STATE)
    }

    pub(super) fn order(&self) -> Order {
        if self.version == WITHOUT_STATE {
            return Order::Never;
        }
        self.load.map_or(Order::Owed, Order::At)
    }

    /// Returns the membership of a table whose rows the newest load lacks, or has under other keys.
    pub(super) async fn find_unloaded(&self, db: &mut Connection) -> Result<Option<u32>, Error> {
        if self.load.is_none() {
            return Ok(None);
        }
        let mut keys = self.read_keys(db).await?.into_iter();
        let unloaded = keys.find(|(membership, key)| self.loaded.get(membership) != Some(key));
        Ok(unloaded.map(|(membership, _)| membership))
    }

    async fn read_keys(&self, db: &mut Connection) -> Result<Keys, Error> {
        let key_index = key_index("prrelid", &Preference::default());
        // A wider integer or text keeps its keys.
        let sql = format!(
            "{PREAMBLE} SELECT coalesce(json_object_agg(r.oid, concat(prrelid::regclass, ARRAY(
                SELECT concat(attnum, CASE WHEN atttypid = ANY('{{int2,int4,int8}}'::regtype[]) THEN 'integer'
                    WHEN atttypid = 'varchar'::regtype THEN 'text' ELSE format_type(atttypid, atttypmod) END) FROM pg_attribute
                WHERE attrelid = prrelid AND attnum = ANY(key) ORDER BY array_position(key, attnum)))), json_build_object())
            FROM pg_publication_rel r LEFT JOIN LATERAL {key_index} key_index ON true WHERE prpubid = {}",
            self.publication
        );
        let [json] = db.query_one(&sql).await?;
        serde_json::from_str(&json).map_err(|_| Error::malformed())
    }

    /// Returns a query for the record of a publication as it is now, without a state.
    pub(super) fn query(publication: &str) -> String {
        let key_index = key_index("prrelid", &Preference::default());
        format!(
            "SELECT json_build_object('version', {WITHOUT_STATE}, 'publication', p.oid::int8, 'xmin', p.xmin,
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
            // An older order must not overwrite that of another `install`.
            db.execute(&format!(
                "SELECT pg_advisory_xact_lock(hashtextextended('{publication}', 0))"
            ))
            .await?;
            record = Self::renewed(db, publication).await?;
        }
        if let Some(order) = order {
            (record.version, record.load, record.loaded) = match order {
                Order::Never => (WITHOUT_STATE, None, Keys::new()),
                Order::Owed => (WITH_STATE, None, Keys::new()),
                Order::At(position) => (WITH_STATE, Some(position), record.read_keys(db).await?),
            };
        }
        let text = serde_json::to_string(&record).expect("a record is plain data");
        db.execute(&format!(
            "COMMENT ON PUBLICATION {publication} IS {}",
            escape_literal(&text)
        ))
        .await
    }

    /// Returns the record of the publication as it is now, with the recorded order.
    async fn renewed(db: &mut Connection, publication: &str) -> Result<Self, Error> {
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
        Ok(match Self::parse(&comment) {
            Some(Self {
                publication,
                version,
                load,
                loaded,
                ..
            }) if publication == current.publication => Self {
                version,
                load,
                loaded,
                ..current
            },
            _ => current,
        })
    }
}
