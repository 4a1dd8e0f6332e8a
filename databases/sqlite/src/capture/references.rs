//! The columns of a table as consumers of its rows see them, with their foreign keys.

use kvwatch_rows::schema::{self, ForeignKey};
use rusqlite::Connection;

use crate::capture::schema::{Column, query};
use crate::error::{Doing as _, Error};

/// One row per pair of columns. `REFERENCES t` means the primary key of `t`. Names are spelled as they were created.
const PAIRS: &str = "SELECT pair.id, parent.name, pair.\"from\", target.name, \
        target.pk = 1 AND NOT EXISTS (SELECT 1 FROM pragma_table_xinfo(parent.name) WHERE pk > 1) \
        OR EXISTS (SELECT 1 FROM pragma_index_list(parent.name) AS list WHERE list.\"unique\" AND NOT list.partial \
            AND (SELECT count(*) = sum(cid = target.cid) FROM pragma_index_info(list.name))) \
    FROM pragma_foreign_key_list(?1) AS pair \
    CROSS JOIN sqlite_master AS parent \
        ON parent.type = 'table' AND parent.rootpage > 0 AND parent.name = pair.\"table\" COLLATE NOCASE \
    LEFT JOIN pragma_table_xinfo(parent.name) AS target \
        ON ifnull(target.name = pair.\"to\" COLLATE NOCASE, target.pk = pair.seq + 1) \
    ORDER BY pair.id DESC, pair.seq";

/// The columns that are unique by themselves. A rowid has no index.
const UNIQUE: &str = "SELECT min(part.name) FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS part \
        WHERE list.\"unique\" GROUP BY list.name HAVING count(*) = 1 AND count(part.name) = 1 \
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
    table: &str,
    columns: &[Column],
) -> Result<Vec<schema::Column>, Error> {
    let pairs = query(connection, PAIRS, [table], |row| {
        Ok(Pair {
            key: row.get(0)?,
            table: row.get(1)?,
            own: row.get(2)?,
            referenced: row.get(3)?,
            is_unique_alone: row.get::<_, Option<bool>>(4)? == Some(true),
        })
    });
    let pairs = pairs.doing("read the foreign keys of a table")?;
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

fn foreign_key(pairs: &[Pair], column: &Column) -> Option<ForeignKey> {
    let pair = pairs.iter().find(|pair| column.is_called(&pair.own))?;
    let names = |pair: &Pair| Some((pair.own.clone(), pair.referenced.clone()?));
    Some(ForeignKey {
        table: pair.table.clone(),
        columns: pairs.iter().map(names).collect::<Option<_>>()?,
        is_unique_alone: pair.is_unique_alone,
    })
}
