//! The columns of a table that a consumer may get. The stream itself ignores all rights.

use bytes::Buf;
use postgres_protocol::escape::escape_literal;
use ring::digest::{Context, SHA256};
use serde::Deserialize;

use super::state::SlotName;
use crate::catalog::PREAMBLE;
use crate::catalog::choice::Columns;
use crate::catalog::key::{Preference, key_index};
use crate::catalog::lists::only_a_list;
use crate::catalog::name::Name;
use crate::catalog::rights::row_security_refusal;
use crate::catalog::table::unlisted_by;
use crate::connection::wire::Connection;
use crate::error::Error;

#[derive(Default, Deserialize)]
pub(super) struct Access {
    /// Whether the role may read every column that the table has ever had.
    reads_all: bool,
    has_row_security: bool,
    /// Whether the table is gone, and these are the rights to its successor.
    pub(super) is_replaced: bool,
    pub(super) has_primary_key: bool,
    /// The oid of the key's index.
    pub(super) index: Option<u32>,
    role: String,
    /// Empty if the table is gone.
    columns: Vec<CurrentColumn>,
    /// The numbers of the dropped columns that the slot's changes may still have.
    dropped: Vec<u16>,
    /// The number of the newest column, even if it was dropped.
    last_number: u16,
}

#[derive(Deserialize)]
pub(super) struct CurrentColumn {
    pub(super) name: String,
    pub(super) number: u16,
    is_readable: bool,
    /// Whether the role has the right to it, whatever column lists say.
    is_granted: bool,
    is_generated: bool,
    /// Whether the slot's publication has it in its list of columns, or has no list.
    pub(super) is_published: bool,
    /// Whether new changes have it. From PostgreSQL 18 on, a publication can have stored generated columns.
    is_streamed: bool,
    /// Whether it was last altered or granted before all changes of the slot, which therefore know it by this name.
    is_settled: bool,
    /// Its place in the key.
    in_key: Option<usize>,
}

impl CurrentColumn {
    pub(super) fn is_shown(&self) -> bool {
        self.is_readable && !self.is_generated
    }
}

/// A table whose rights are wanted.
pub(super) struct Subject<'a> {
    pub(super) oid: u32,
    pub(super) name: &'a Name,
    pub(super) chosen: &'a Columns,
}

impl Access {
    /// Reads the rights to these tables, in one round trip.
    ///
    /// If a table was dropped, the rights to its successor of the same name count. Without one, only the owner of the
    /// slot's publication, who could publish its tables, and roles that read everything may get it.
    pub(super) async fn read(
        db: &mut Connection,
        tables: &[Subject<'_>],
        slot: &SlotName,
    ) -> Result<Vec<Self>, Error> {
        let queries = tables
            .chunk_by(|one, next| one.chosen == next.chosen)
            .map(|alike| query(alike, slot));
        let rows = db
            .query(&format!("{PREAMBLE} {}", String::from_iter(queries)))
            .await?;
        rows.iter()
            .map(|[json]| serde_json::from_str(json).map_err(|_| Error::malformed()))
            .collect()
    }

    /// Fails if the role may get no row of this table.
    pub(super) fn check(&self, table: &Name) -> Result<(), Error> {
        if self.has_row_security {
            return Err(row_security_refusal(table));
        }
        if self.columns.is_empty() && !self.reads_all {
            return Err(table.unfit(format!(
                "it was dropped with its grants, and the slot still has changes of it: consume those as its owner, or \
                 create it again, and grant {} only the columns that it may show",
                self.role
            )));
        }
        // A table without a key needs any column.
        let reads_none = !self.columns.iter().any(|column| column.is_readable);
        let key = self
            .columns
            .iter()
            .filter(|column| column.in_key.is_some() || (reads_none && self.index.is_none()));
        self.require_key(table, key.map(|column| &*column.name))
    }

    /// Fails if only a column list hides a column. A later consumer could not tell that a migration has removed the list.
    ///
    /// The error is final, because a consumer that retried would start, and show the column, as soon as the list is lost.
    pub(super) fn check_lists(&self, table: &Subject<'_>) -> Result<(), Error> {
        let is_listed = |column: &&CurrentColumn| column.is_readable && column.is_published;
        let granted = || self.stored().filter(|column| column.is_granted);
        if *table.chosen != Columns::All || granted().all(|column| is_listed(&column)) {
            return Ok(());
        }
        let listed = granted().filter(is_listed).map(|column| &*column.name);
        Err(Error::invalid(format!(
            "table {} cannot be watched: {}",
            table.name,
            only_a_list(table.name, listed)
        )))
    }

    /// Whether a consumer with these rights and these `chosen` columns shows a column.
    pub(super) fn shows(&self, column: &CurrentColumn, chosen: &Columns) -> bool {
        // A choice cannot hide the primary key.
        column.is_shown() && (self.is_primary(column) || chosen.contains(&column.name))
    }

    /// Whether such a consumer shows every column, including later ones.
    pub(super) fn shows_all(&self, chosen: &Columns) -> bool {
        *chosen == Columns::All && self.hides_nothing()
    }

    /// Returns a digest of today's columns, and of which of them such a consumer shows. Users keep it in their flags, so it must
    /// be the same in each build.
    pub(super) fn stamp(&self, chosen: &Columns) -> u32 {
        let mut digest = Context::new(&SHA256);
        // Adding a column and dropping it again must not bring an old stamp back.
        digest.update(&self.last_number.to_be_bytes());
        for column in &self.columns {
            let CurrentColumn { number, name, .. } = column;
            digest.update(format!("{number} {name} {}\0", self.shows(column, chosen)).as_bytes());
        }
        digest.finish().as_ref().get_u32()
    }

    pub(super) fn is_primary(&self, column: &CurrentColumn) -> bool {
        self.has_primary_key && column.in_key.is_some()
    }

    /// Fails if a column of a key is known to be hidden.
    pub(super) fn require_key<'a>(
        &self,
        table: &Name,
        mut key: impl Iterator<Item = &'a str>,
    ) -> Result<(), Error> {
        let reads_any = self.columns.iter().any(|column| column.is_granted);
        match key.find(|name| self.column(name).is_some_and(|column| !column.is_readable)) {
            Some(hidden) => Err(table.not_granted(hidden, &self.role, reads_any)),
            None => Ok(()),
        }
    }

    pub(super) fn column(&self, name: &str) -> Option<&CurrentColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    pub(super) fn has_column(&self, name: &str) -> bool {
        self.column(name).is_some()
    }

    pub(super) fn stored(&self) -> impl Iterator<Item = &CurrentColumn> {
        self.columns.iter().filter(|column| !column.is_generated)
    }

    /// The columns that lines can have.
    pub(super) fn published(&self) -> impl Iterator<Item = &CurrentColumn> {
        self.stored().filter(|column| column.is_published)
    }

    pub(super) fn hides_nothing(&self) -> bool {
        self.reads_all && self.stored().all(|column| column.is_readable)
    }

    /// Whether a change with these `names` certainly has this column under today's name, or does not have it at all.
    pub(super) fn proves(&self, column: &CurrentColumn, names: &[&str]) -> bool {
        if self.is_replaced || column.is_settled {
            return !self.is_replaced;
        }
        if !column.is_streamed {
            return !names.contains(&&*column.name);
        }
        // Only a drop moves a column to the left, and new columns come last.
        !self.has_drop_before(column) && self.is_in_place(column, names)
    }

    /// Whether the `names` up to this column are today's. The earlier names count, because a wider column list inserts a column.
    pub(super) fn is_in_place(&self, column: &CurrentColumn, names: &[&str]) -> bool {
        let is_up_to_it = |own: &&CurrentColumn| own.is_streamed && own.number <= column.number;
        let mut pairs = self.columns.iter().filter(is_up_to_it).zip(names);
        !self.is_replaced && column.is_streamed && pairs.all(|(own, name)| own.name == *name)
    }

    /// A narrower column list drops a column from the stream too, which matters only if that column may have had another name.
    /// On PostgreSQL 15.20, a change of type renews the `xmin` of all later columns, so even an old drop can count.
    fn has_drop_before(&self, column: &CurrentColumn) -> bool {
        let mut earlier = self.columns.iter().filter(|own| own.number < column.number);
        earlier.any(|own| !own.is_published && !own.is_settled)
            || self.dropped.iter().any(|number| *number < column.number)
    }

    /// Whether this column is generated, and its name has that meaning among the `names` of a change.
    pub(super) fn is_generated_in(&self, column: &CurrentColumn, names: &[&str]) -> bool {
        // After `RENAME a TO b`, a generated `a` may stand in for the old name. Earlier changes have the value of `b` as `a`.
        let mut earlier = self.published().filter(|own| own.number < column.number);
        column.is_generated
            && column.is_streamed
            && (column.is_settled || earlier.all(|own| names.contains(&&*own.name)))
    }

    /// Puts the flagged columns of a key into the order of today's key, if that has as many.
    pub(super) fn order_key(&self, flagged: Vec<usize>) -> Vec<usize> {
        let places = Vec::from_iter(self.columns.iter().filter_map(|column| column.in_key));
        if places.len() != flagged.len() {
            return flagged;
        }
        let mut key = Vec::from_iter(places.into_iter().zip(flagged));
        key.sort_unstable();
        key.into_iter().map(|(_, position)| position).collect()
    }

    /// Finds today's key among the columns of the stream. A renamed column is known by its place, if that is certain.
    pub(super) fn find_key(&self, names: &[&str]) -> Option<Vec<usize>> {
        let mut key = Vec::new();
        for (nth, column) in self.stored().enumerate() {
            if let Some(place) = column.in_key {
                let named = names.iter().position(|name| *name == column.name);
                let is_gone = names.get(nth).is_some_and(|name| !self.has_column(name));
                let may_have_moved = self.is_replaced || self.has_drop_before(column);
                let renamed = (is_gone && !may_have_moved).then_some(nth);
                key.push((place, named.or(renamed)?));
            }
        }
        key.sort_unstable();
        (!key.is_empty()).then(|| key.into_iter().map(|(_, position)| position).collect())
    }
}

/// Returns a statement with one row for each of these tables, which have the same choice of columns.
fn query(tables: &[Subject<'_>], slot: &SlotName) -> String {
    let values = tables.iter().enumerate().map(|(nth, table)| {
        let schema = escape_literal(&table.name.schema);
        let name = escape_literal(&table.name.table);
        format!(
            "({nth}, '{}'::oid, {schema}::name, {name}::name)",
            table.oid
        )
    });
    let values = Vec::from_iter(values).join(", ");
    let key_index = key_index("c.oid", &Preference::within("c.oid", tables[0].chosen));
    let publication = slot.publication();
    let unlisted_by = unlisted_by();
    // A frozen row keeps its `xmin`, whose age turns negative after 2^31 transactions. No row that we see is newer than our snapshot.
    let is_recent = format!(
        "age(pg_attribute.xmin) BETWEEN (SELECT age(pg_snapshot_xmax(pg_current_snapshot())::xid))
            AND (SELECT age(catalog_xmin) FROM pg_replication_slots WHERE slot_name = '{slot}')"
    );
    format!(
        "SELECT json_build_object('role', quote_ident(current_user), 'is_replaced', c.oid IS DISTINCT FROM wanted.id,
            'dropped', ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = c.oid AND attisdropped AND {is_recent}),
            'last_number', coalesce(relnatts, 0), 'index', indexrelid::int8, 'has_primary_key', indisprimary IS TRUE, 'has_row_security', row_security_active(c.oid) IS TRUE,
            'reads_all', coalesce(has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'),
                pg_has_role('pg_read_all_data', 'USAGE')
                    OR (SELECT pg_has_role(pubowner, 'USAGE') FROM pg_publication WHERE pubname = '{publication}'), false),
            'columns', ARRAY(SELECT json_build_object('name', attname, 'number', attnum, 'is_generated', attgenerated <> '',
                    'is_settled', ({is_recent}) IS FALSE,
                    'is_granted', is_granted,
                    'is_published', is_published,
                    'is_streamed', is_published AND (attgenerated = '' OR attgenerated = 's' AND (prattrs IS NOT NULL
                        OR EXISTS(SELECT FROM pg_publication p WHERE pubname = '{publication}' AND to_jsonb(p) ->> 'pubgencols' = 's'))),
                    'in_key', array_position(key, attnum), 'is_readable', is_granted AND {unlisted_by} IS NULL)
                FROM pg_attribute, LATERAL (SELECT has_column_privilege(attrelid, attnum, 'SELECT')
                    AND has_schema_privilege(relnamespace, 'USAGE'),
                    prattrs IS NULL OR attnum = ANY(prattrs::int2[])) rights(is_granted, is_published)
                WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum))
        FROM (VALUES {values}) wanted(nth, id, schema, name)
        LEFT JOIN pg_class c ON c.oid = coalesce((SELECT oid FROM pg_class WHERE oid = wanted.id), (SELECT t.oid FROM pg_class t
            JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = wanted.schema AND relname = wanted.name))
        LEFT JOIN pg_publication_rel ON prrelid = c.oid AND prpubid = (SELECT oid FROM pg_publication WHERE pubname = '{publication}')
        LEFT JOIN LATERAL {key_index} key_index ON true ORDER BY nth;"
    )
}
