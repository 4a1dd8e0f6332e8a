//! The comment of a slot's publication, which only its owner can write.
//!
//! | version | slot |
//! | --- | --- |
//! | 1 | has only changes |
//! | 2 | also has a state. Releases that know only version 1 would confirm past its load, and refuse it |

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_literal;
use serde::Deserialize;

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

#[derive(Deserialize)]
pub(super) struct Record {
    version: u64,
    pub(super) publication: u32,
    pub(super) xmin: String,
    /// The name of each table at that time, by its membership.
    pub(super) tables: BTreeMap<u32, String>,
    /// The oids of the tables that had no key.
    #[serde(default)]
    pub(super) keyless: Vec<u32>,
    load: Option<u64>,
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

    /// Returns a query for the record of a publication as it is now.
    pub(super) fn query(publication: &str, order: Order) -> String {
        let version = match order {
            Order::Never => WITHOUT_STATE.to_string(),
            Order::Owed => WITH_STATE.to_string(),
            Order::At(position) => format!("{WITH_STATE}, 'load', {position}"),
        };
        let key_index = key_index("prrelid", &Preference::default());
        format!(
            "SELECT json_build_object('version', {version}, 'publication', p.oid::int8, 'xmin', p.xmin,
            'keyless', ARRAY(SELECT prrelid::int8 FROM pg_publication_rel WHERE prpubid = p.oid AND NOT EXISTS{key_index}),
            'tables', (SELECT coalesce(json_object_agg(r.oid, concat_ws('.', quote_ident(nullif(nspname, 'public')),
                quote_ident(relname))), json_build_object()) FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid
                JOIN pg_namespace n ON n.oid = relnamespace WHERE prpubid = p.oid))::text
            FROM pg_publication p WHERE pubname = '{publication}'"
        )
    }

    /// Records the publication as it is now. The caller has begun a transaction with our settings.
    pub(super) async fn write(
        db: &mut Connection,
        publication: &str,
        order: Order,
    ) -> Result<(), Error> {
        let found = db.query(&Self::query(publication, order)).await?.pop();
        let [text] = found.ok_or_else(Error::schema_changed)?;
        db.execute(&format!(
            "COMMENT ON PUBLICATION {publication} IS {}",
            escape_literal(&text)
        ))
        .await
    }
}
