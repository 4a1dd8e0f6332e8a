//! The columns of a table as consumers of its rows see them, with their foreign keys.

use kvwatch_rows::schema::{self, ForeignKey};
use rusqlite::{Connection, params};

use crate::capture::definitions::{Definitions, Kind};
use crate::capture::schema::{Column, query};
use crate::error::{Doing as _, Error};

/// One row per pair of columns.
const PAIRS: &str = "SELECT id, \"table\", \"from\", \"to\", seq FROM pragma_foreign_key_list(?1) ORDER BY id DESC, seq";

/// The column that a pair references, spelled as it was created, and whether it is unique by itself. `REFERENCES t`
/// means the primary key of `t`.
const TARGET: &str = "SELECT target.name, \
        target.pk = 1 AND NOT EXISTS (SELECT 1 FROM pragma_table_xinfo(?1) WHERE pk > 1) \
        OR EXISTS (SELECT 1 FROM pragma_index_list(?1) AS list WHERE list.\"unique\" AND NOT list.partial \
            AND (SELECT count(*) = sum(cid = target.cid) FROM pragma_index_info(list.name))) \
    FROM pragma_table_xinfo(?1) AS target WHERE ifnull(target.name = ?2 COLLATE NOCASE, target.pk = ?3 + 1)";

/// The columns that are unique by themselves. A rowid has no index.
const UNIQUE: &str = "SELECT min(part.name) FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS part \
        WHERE list.\"unique\" AND NOT list.partial GROUP BY list.name HAVING count(*) = 1 AND count(part.name) = 1 \
    UNION SELECT name FROM pragma_table_xinfo(?1) \
        WHERE pk = 1 AND NOT EXISTS (SELECT 1 FROM pragma_table_xinfo(?1) WHERE pk > 1)";

struct Pair {
    key: i64,
    table: String,
    own: String,
    /// `None` if the table has no such column.
    referenced: Option<String>,
    is_unique_alone: bool,
}

/// Describes these columns of a table. Leaves out foreign keys to tables or columns that do not exist.
pub(crate) fn describe(
    connection: &Connection,
    definitions: &Definitions,
    table: &str,
    columns: &[Column],
) -> Result<Vec<schema::Column>, Error> {
    let pairs = pairs(connection, definitions, table).doing("read the foreign keys of a table")?;
    let unique = query(connection, UNIQUE, [table], |row| row.get::<_, String>(0));
    let unique = unique.doing("read the unique columns of a table")?;
    let describe = |column: &Column| schema::Column {
        is_unique: unique.iter().any(|name| column.is_called(name)),
        foreign_keys: pairs
            .chunk_by(|a, b| a.key == b.key)
            .filter_map(|key| foreign_key(key, column))
            .collect(),
        ..column.declared()
    };
    Ok(columns.iter().map(describe).collect())
}

fn pairs(
    connection: &Connection,
    definitions: &Definitions,
    table: &str,
) -> rusqlite::Result<Vec<Pair>> {
    type Declared = (i64, String, String, Option<String>, i64);

    let mut pairs = Vec::new();
    for (key, parent, own, to, place) in
        query::<Declared>(connection, PAIRS, [table], |row| row.try_into())?
    {
        let Some(parent) = definitions.find(Kind::Table, &parent) else {
            continue;
        };
        let target = params![parent.name, to, place];
        let target = query::<(String, bool)>(connection, TARGET, target, |row| row.try_into())?;
        let (referenced, is_unique_alone) = target.into_iter().next().unzip();
        pairs.push(Pair {
            key,
            table: parent.name.clone(),
            own,
            referenced,
            is_unique_alone: is_unique_alone == Some(true),
        });
    }
    Ok(pairs)
}

fn foreign_key(pairs: &[Pair], column: &Column) -> Option<ForeignKey> {
    let pair = pairs.iter().find(|pair| column.is_called(&pair.own))?;
    let names = |pair: &Pair| Some((pair.own.clone(), pair.referenced.clone()?));
    Some(ForeignKey {
        table: pair.table.clone(),
        columns: pairs.iter().map(names).collect::<Option<_>>()?,
        is_unique_alone: pair.is_unique_alone,
    })
}
