//! The columns, key and publication of a table.

use std::collections::HashMap;

use kvwatch_rows::schema::ForeignKey;
use postgres_protocol::escape::escape_identifier;

use super::choice::{Choice, Columns};
use super::key::{
    FOREIGN_KEYS, IS_UNIQUE, KnownKey, Preference, identifies_rows, key_index, parse_foreign_keys,
};
use super::name::Name;
use super::{IS_DISTRIBUTED, PREAMBLE, PREFIX};
use crate::connection::wire::{Connection, Encoding};
use crate::error::{Error, Obstacle};
use crate::warning::warn_once;

const NO_KEY: &str = "it has no primary key, which names its rows in events: add one, or a unique index on NOT NULL columns";

#[derive(Debug)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// Its `attnum`.
    pub(crate) number: u16,
    /// The oid of the type, or of a domain's base type.
    pub(crate) kind: u32,
    pub(crate) type_name: String,
    /// The values of an enum.
    pub(crate) labels: Vec<String>,
    /// Like `kind`, for the elements of an array.
    pub(crate) element: Option<u32>,
    pub(crate) foreign_keys: Vec<ForeignKey>,
    pub(crate) is_unique: bool,
}

#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: Name,
    pub(crate) oid: u32,
    /// The partitions or inheriting tables, at any depth.
    pub(crate) descendants: Vec<u32>,
    pub(crate) is_inherited: bool,
    pub(crate) is_partitioned: bool,
    /// Whether only this server's transactions change its rows, unlike those of a foreign or distributed table.
    pub(crate) is_local: bool,
    pub(crate) columns: Vec<Column>,
    /// Whether a choice, a column list or a missing right leaves columns out.
    pub(crate) is_partial: bool,
    /// Whether a publication of ours has a column list for it.
    pub(crate) has_list: bool,
    /// Whether the list hides a column that would otherwise be published.
    pub(crate) relies_on_list: bool,
    /// The positions of the key in `columns`.
    pub(crate) key: Vec<usize>,
    /// Otherwise, the key is a unique index.
    pub(crate) has_primary_key: bool,
    /// Whether another unique index could be the key.
    pub(crate) has_rival_key: bool,
    /// The generated columns, which no row has.
    pub(crate) generated: Vec<String>,
    /// The name and the declared type of each column that every stream has, in order.
    pub(crate) streamed: Vec<(String, u32)>,
    pub(crate) publication: Option<String>,
    /// Why no publication would do.
    pub(crate) obstacle: Option<Obstacle>,
}

/// A query for the names of our publications, each with its only table. The table is NULL if it was dropped.
pub(crate) fn publications() -> String {
    format!(
        "SELECT pubname, prrelid, pubinsert AND pubupdate AND pubdelete AND pubtruncate AND pubviaroot
            AND prqual IS NULL AS is_complete
        FROM pg_publication p LEFT JOIN pg_publication_rel r ON prpubid = p.oid
        WHERE starts_with(pubname, '{PREFIX}') AND NOT puballtables
            AND NOT EXISTS(SELECT FROM pg_publication_rel other WHERE prpubid = p.oid AND other.oid <> r.oid)
            AND NOT EXISTS(SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)"
    )
}

/// An expression for a publication of ours whose column list leaves out a row of `pg_attribute`, or NULL.
///
/// Every list counts, also that of a publication that no slot can use.
pub(crate) fn unlisted_by() -> String {
    format!(
        "(SELECT min(pubname::text) FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
        WHERE prrelid = attrelid AND starts_with(pubname, '{PREFIX}') AND attnum <> ALL(prattrs::int2[]))"
    )
}

pub(crate) async fn describe_all(
    db: &mut Connection,
    choices: &[Choice],
    known: &[KnownKey],
) -> Result<Vec<Table>, Error> {
    require_all(describe_each(db, choices, known, Keyless::Never).await?)
}

/// Like [`describe_all`], but a table whose replica identity is `FULL` may have an empty key.
pub(crate) async fn describe_for_slot(
    db: &mut Connection,
    choices: &[Choice],
) -> Result<Vec<Table>, Error> {
    require_all(describe_each(db, choices, &[], Keyless::IfFull).await?)
}

/// Whether a table may lack a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keyless {
    Never,
    IfFull,
}

fn require_all(described: Vec<Result<Table, Error>>) -> Result<Vec<Table>, Error> {
    let tables = described.into_iter().collect::<Result<Vec<_>, _>>()?;
    // The stream would report the partition's changes for the parent only.
    for table in &tables {
        if let Some(parent) = tables.iter().find(|it| it.descendants.contains(&table.oid)) {
            return Err(table.unfit(format!(
                "it is part of {}: watch only one of them",
                parent.name
            )));
        }
    }
    Ok(tables)
}

/// Describes each table by itself, with two requests for all of them.
pub(crate) async fn describe_each(
    db: &mut Connection,
    choices: &[Choice],
    known: &[KnownKey],
    keyless: Keyless,
) -> Result<Vec<Result<Table, Error>>, Error> {
    if choices.is_empty() {
        return Ok(Vec::new());
    }
    let left_out = choices.iter().filter_map(Choice::left_out).collect();
    let preference = &Preference { known, left_out };
    let relations = db.query(&relations_query(choices, preference)).await?;
    let described = choices.iter().zip(relations);
    let tables =
        Vec::from_iter(described.map(|(choice, row)| parse_relation(&choice.name, row, keyless)));
    let mut columns = HashMap::<u32, Vec<ColumnRow>>::new();
    for [oid, column @ ..] in db
        .query::<15>(&columns_query(tables.iter().flatten(), preference))
        .await?
    {
        columns.entry(number(&oid)?).or_default().push(column);
    }
    let complete = |(table, choice): (Result<Table, Error>, &Choice)| {
        let mut table = table?;
        let all = columns.get(&table.oid).ok_or_else(Error::schema_changed)?;
        table.choose_columns(all, &choice.columns)?;
        let is_garbled = |column: &&Column| {
            db.encoding == Encoding::Raw && column.name.contains(char::REPLACEMENT_CHARACTER)
        };
        if let Some(Column { name, .. }) = table.columns.iter().find(is_garbled) {
            return Err(table.unfit(format!(
                "the name of column {name:?} is not UTF-8: rename it, or follow as a role that is granted only the other columns"
            )));
        }
        Ok(table)
    };
    Ok(tables.into_iter().zip(choices).map(complete).collect())
}

/// A query with one row per choice. That of a missing table is all NULL.
fn relations_query(choices: &[Choice], preference: &Preference<'_>) -> String {
    let roots = Vec::from_iter(choices.iter().map(|choice| choice.name.oid())).join(", ");
    let publications = publications();
    let key_index = key_index("c.oid", preference);
    let identifies_rows = identifies_rows("members");
    format!(
        "{PREAMBLE} WITH ours AS MATERIALIZED ({publications})
        SELECT found.* FROM unnest(ARRAY[{roots}]) WITH ORDINALITY chosen(root, nth) LEFT JOIN LATERAL (
            WITH RECURSIVE tree(oid) AS (
                SELECT root UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid
            ), members AS (SELECT * FROM pg_class WHERE oid = ANY(ARRAY(SELECT oid FROM tree)))
            SELECT c.oid, relkind, (SELECT string_agg(oid::text, ' ') FROM tree WHERE oid <> c.oid),
                (SELECT min(pubname::text) FROM ours WHERE prrelid = c.oid AND is_complete),
                (SELECT min(oid::regclass::text) FROM members WHERE relpersistence <> 'p'),
                (SELECT min(oid::regclass::text) FROM members WHERE NOT coalesce({identifies_rows}, relkind = 'p')),
                NOT indimmediate, indisprimary,
                EXISTS(SELECT FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
                    WHERE prrelid = c.oid AND starts_with(pubname, '{PREFIX}') AND prattrs IS NOT NULL),
                NOT {IS_DISTRIBUTED} AND NOT EXISTS(SELECT FROM members
                    WHERE relkind <> 'p' AND relam <> (SELECT oid FROM pg_am WHERE amname = 'heap')),
                has_rival AND NOT indisprimary AND NOT indisreplident
            FROM pg_class c LEFT JOIN LATERAL {key_index} key_index ON true WHERE c.oid = root
        ) found ON true ORDER BY nth"
    )
}

/// A row of [`columns_query`], after the table's oid.
type ColumnRow = [String; 14];

fn columns_query<'a>(
    tables: impl Iterator<Item = &'a Table>,
    preference: &Preference<'_>,
) -> String {
    let oids = Vec::from_iter(tables.map(|table| table.oid.to_string())).join(",");
    let unlisted_by = unlisted_by();
    let key_index = key_index("root", preference);
    format!(
        "{PREAMBLE} SELECT attrelid, attname, attnum, array_position(key, attnum), attgenerated <> '',
            has_column_privilege(attrelid, attnum, 'SELECT'), {unlisted_by}, quote_ident(current_user),
            kind, to_json(ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = kind ORDER BY enumsortorder)),
            atttypid, coalesce((SELECT format_type(element.typbasetype, NULL) || '[]'
                FROM pg_type list JOIN pg_type element ON element.oid = list.typelem
                WHERE list.oid = kind AND element.typtype = 'd'), format_type(kind, NULL)),
            (WITH RECURSIVE chain(oid) AS (
                SELECT typelem FROM pg_type WHERE oid = kind AND typoutput = 'array_out'::regproc
                UNION ALL SELECT typbasetype FROM pg_type JOIN chain USING (oid)
            ) SELECT oid FROM chain JOIN pg_type USING (oid) WHERE typbasetype = 0), {FOREIGN_KEYS}, {IS_UNIQUE}
        FROM (SELECT DISTINCT unnest('{{{oids}}}'::oid[])) chosen(root) LEFT JOIN LATERAL {key_index} key_index ON true, pg_attribute,
            LATERAL (WITH RECURSIVE chain(oid, base) AS (
                SELECT oid, typbasetype FROM pg_type WHERE oid = atttypid
                UNION ALL SELECT t.oid, typbasetype FROM pg_type t JOIN chain ON t.oid = base
            ) SELECT oid FROM chain WHERE base = 0) base_type(kind)
        WHERE attrelid = root AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
    )
}

/// Turns a row of [`relations_query`] into a table without columns.
fn parse_relation(name: &Name, row: [String; 11], keyless: Keyless) -> Result<Table, Error> {
    let [
        oid,
        kind,
        descendants,
        publication,
        unlogged,
        unidentified,
        is_deferrable,
        is_primary,
        has_list,
        is_local,
        has_rival_key,
    ] = row;
    if oid.is_empty() {
        return Err(Error::NoSuchTable {
            table: name.to_string(),
        });
    }
    let mut table = Table {
        name: name.clone(),
        oid: number(&oid)?,
        descendants: descendants
            .split_whitespace()
            .map(number)
            .collect::<Result<_, _>>()?,
        is_inherited: kind == "r" && !descendants.is_empty(),
        is_partitioned: kind == "p",
        is_local: is_local == "t",
        columns: Vec::new(),
        is_partial: false,
        has_list: has_list == "t",
        relies_on_list: false,
        key: Vec::new(),
        has_primary_key: is_primary == "t",
        has_rival_key: has_rival_key == "t",
        generated: Vec::new(),
        streamed: Vec::new(),
        publication: Some(publication).filter(|it| !it.is_empty()),
        obstacle: None,
    };
    if kind != "r" && kind != "p" {
        return Err(
            table.unfit("it is a view or another kind of relation: watch the tables behind it")
        );
    }
    let has_key = !is_primary.is_empty();
    if !has_key && keyless == Keyless::Never {
        return Err(table.unfit(NO_KEY));
    }
    if !has_key && !unidentified.is_empty() {
        return Err(table.unfit(format!(
            "{NO_KEY}. For a slot without a state, `ALTER TABLE {unidentified} REPLICA IDENTITY FULL` is enough"
        )));
    }
    table.obstacle = table.find_obstacle(&unlogged, &unidentified, is_deferrable == "t");
    if kind == "p" && has_key && !table.has_primary_key {
        // A new partition inherits no replica identity, so a publication would make its updates and deletes fail.
        table.obstacle = Some(Obstacle::new(
            format!("the partitioned table {name} has no primary key"),
            "add one",
        ));
    }
    Ok(table)
}

pub(crate) fn number<T: std::str::FromStr>(text: &str) -> Result<T, Error> {
    text.parse().map_err(|_| Error::malformed())
}

impl Table {
    pub(crate) fn unfit(&self, reason: impl Into<String>) -> Error {
        self.name.unfit(reason)
    }

    pub(crate) fn warn_of_rival_key(&self) {
        if !self.has_rival_key {
            return;
        }
        let key = self.key_list();
        warn_once(&format!(
            "table {0} has several unique indexes that could name its rows, so another follower may use other keys than \
             ({key}): pin them with `ALTER TABLE {0} ADD PRIMARY KEY ({key})`, or leave the other columns out with --columns",
            self.name
        ));
    }

    /// The columns as a list for SQL.
    pub(crate) fn column_list(&self) -> String {
        Vec::from_iter(self.columns.iter().map(|it| escape_identifier(&it.name))).join(", ")
    }

    /// The key's columns as a list for SQL.
    fn key_list(&self) -> String {
        Vec::from_iter(self.key_columns().map(|it| escape_identifier(&it.name))).join(", ")
    }

    pub(crate) fn key_columns(&self) -> impl Iterator<Item = &Column> {
        self.key.iter().map(|nth| &self.columns[*nth])
    }

    /// The rows, as an item for `FROM`.
    pub(crate) fn rows(&self) -> String {
        let name = self.name.sql();
        if !self.is_inherited {
            return name;
        }
        // A key does not cover inheriting tables.
        let key = self.key_list();
        let columns = self.column_list();
        format!(
            "(SELECT DISTINCT ON ({key}) {columns} FROM {name} t ORDER BY {key}, ROW({columns})::text) t"
        )
    }

    /// The replica identity to advise. With `USING INDEX`, writes would fail once a migration replaces that index.
    pub(crate) fn safe_identity(&self) -> &'static str {
        if self.has_primary_key {
            "DEFAULT"
        } else {
            "FULL"
        }
    }

    /// `unlogged` and `unidentified` name this table or one of its partitions, or are empty.
    fn find_obstacle(
        &self,
        unlogged: &str,
        unidentified: &str,
        is_deferrable: bool,
    ) -> Option<Obstacle> {
        let name = &self.name;
        let identity = self.safe_identity();
        let key = if self.has_primary_key {
            "primary key"
        } else {
            "unique index"
        };
        let obstacles = [
            (
                self.is_inherited,
                format!("other tables inherit from {name}"),
                "use partitions instead".to_owned(),
            ),
            (
                !unlogged.is_empty(),
                format!("{unlogged} is unlogged"),
                format!("run `ALTER TABLE {unlogged} SET LOGGED`"),
            ),
            (
                !unidentified.is_empty(),
                format!("the replica identity of {unidentified} is not its {key}"),
                format!("run `ALTER TABLE {unidentified} REPLICA IDENTITY {identity}`"),
            ),
            (
                is_deferrable,
                format!("the {key} of {name} is deferrable"),
                "recreate it as NOT DEFERRABLE".to_owned(),
            ),
        ];
        let obstacle = obstacles.into_iter().find(|(applies, ..)| *applies);
        obstacle.map(|(_, cause, remedy)| Obstacle::new(cause, remedy))
    }

    /// Fails unless a column that is chosen, or is in the key, can be published.
    fn require(&self, row: &ColumnRow, all: &[ColumnRow], chosen: &Columns) -> Result<(), Error> {
        let [name, _, _, is_generated, is_readable, unlisted_by, role, ..] = row;
        if is_generated == "t" {
            return Err(self.unfit(format!(
                "column {name:?} is generated: keep it out of the key and the chosen columns"
            )));
        }
        // Unlike a primary key, a unique column is often a secret.
        if !self.has_primary_key && !chosen.contains(name) {
            return Err(self.unfit(format!(
                "it has no primary key, so keys would show the unique column {name:?}: choose that column too, or add a primary key"
            )));
        }
        if is_readable != "t" {
            let reads_any = all.iter().any(|[_, _, _, _, readable, ..]| readable == "t");
            return Err(self.name.not_granted(name, role, reads_any));
        }
        if !unlisted_by.is_empty() {
            return Err(self.unfit(format!(
                "publication {unlisted_by} leaves out column {name:?}, which is chosen or in the key: add it to the list"
            )));
        }
        Ok(())
    }

    fn choose_columns(&mut self, all: &[ColumnRow], chosen: &Columns) -> Result<(), Error> {
        let mut key = Vec::new();
        if let Some(missing) = chosen
            .required()
            .iter()
            .find(|name| !all.iter().any(|it| it[0] == **name))
        {
            return Err(self.unfit(format!(
                "it has no column {missing:?}: check the spelling and the case, and whether a migration has renamed or dropped it"
            )));
        }
        for row in all {
            let [
                name,
                attnum,
                in_key,
                is_generated,
                is_readable,
                unlisted_by,
                _,
                kind,
                labels,
                declared,
                type_name,
                element,
                foreign_keys,
                is_unique,
            ] = row.clone();
            let is_needed = chosen.required().contains(&name) || !in_key.is_empty();
            if is_needed {
                self.require(row, all, chosen)?;
            }
            if is_generated != "t" && unlisted_by.is_empty() {
                self.streamed.push((name.clone(), number(&declared)?));
            }
            if !in_key.is_empty() {
                key.push((number::<u16>(&in_key)?, self.columns.len()));
            }
            let is_wanted = chosen.contains(&name) && is_readable == "t" && is_generated != "t";
            self.relies_on_list |= is_wanted && !unlisted_by.is_empty();
            if is_needed || is_wanted && unlisted_by.is_empty() {
                self.columns.push(Column {
                    name,
                    number: number(&attnum)?,
                    kind: number(&kind)?,
                    type_name,
                    labels: serde_json::from_str(&labels).map_err(|_| Error::malformed())?,
                    element: element.parse().ok(),
                    foreign_keys: parse_foreign_keys(&foreign_keys)?,
                    is_unique: is_unique == "t",
                });
            } else if is_generated == "t" {
                self.generated.push(name);
            } else {
                self.is_partial = true;
            }
        }
        key.sort_unstable();
        self.key = key.into_iter().map(|(_, position)| position).collect();
        Ok(())
    }
}

#[cfg(test)]
impl Table {
    /// The table `t(id text PRIMARY KEY, v text)`, with the oid 0.
    pub(crate) fn example() -> Self {
        let name = Name::parse("t", "public").unwrap();
        let row = ["0", "r", "", "", "", "", "f", "t", "f", "t", "f"].map(String::from);
        let mut table = parse_relation(&name, row, Keyless::Never).unwrap();
        let columns = [("id", "1", "1"), ("v", "2", "")].map(|(name, number, in_key)| {
            [
                name, number, in_key, "f", "t", "", "", "25", "[]", "0", "text", "", "[]", "f",
            ]
            .map(String::from)
        });
        table.choose_columns(&columns, &Columns::All).unwrap();
        table
    }
}
