//! The tables of the user, as SQLite describes them.

use kvwatch_rows::schema::{self as declared, Kind};
use rusqlite::types::FromSql;
use rusqlite::{Connection, Params, Row};

use crate::capture::definitions::{self, Definitions};
use crate::error::{Doing as _, Error};

/// A log row holds the new and the old row, and SQLite allows 2,000 columns.
pub(crate) const MAX_COLUMNS: usize = 990;
/// A column that a migration adds would hide its name from the triggers, so the least likely one comes first.
pub(crate) const ROWID_NAMES: [&str; 3] = ["_rowid_", "rowid", "oid"];
/// How errors begin that a function or a collation of the application causes.
const LACKS: [&str; 4] = [
    "unknown function",
    "no such function",
    "no such collation",
    "no query solution",
];

/// A trigger or a spare table: the table that it belongs to, and the statement that creates it.
pub(crate) type Object = (String, String);

/// A table that can be watched.
#[derive(Debug)]
pub(crate) struct Table {
    /// As its keys spell it. SQLite finds it under a name in any case.
    pub(crate) name: String,
    /// The watched columns.
    pub(crate) columns: Vec<Column>,
    /// The columns of the key in its order.
    pub(crate) keys: Vec<usize>,
    /// The name of the key's index: see [`key_index`]. `None` if the key is the rowid.
    pub(crate) key_index: Option<String>,
    /// The collations of the key's index. Empty if the key is the rowid.
    pub(crate) key_collations: Vec<String>,
    /// The name of the rowid, if there is one and no column hides it.
    pub(crate) rowid: Option<&'static str>,
}

#[derive(Debug)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// The declared type, in capitals.
    kind: String,
    pub(crate) is_not_null: bool,
    pub(crate) default: Option<String>,
    /// The place in the key, from 1. Otherwise 0.
    key: i64,
    is_primary: bool,
}

impl Column {
    /// All columns of a table.
    pub(crate) fn all(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Self>> {
        let sql = "SELECT name, upper(type), \"notnull\", dflt_value, pk FROM pragma_table_xinfo(?1) \
                   WHERE hidden <> 1";
        query(connection, sql, [table], |row| {
            Ok(Self {
                name: row.get(0)?,
                kind: row.get(1)?,
                is_not_null: row.get(2)?,
                default: row.get(3)?,
                key: row.get(4)?,
                is_primary: row.get(4)?,
            })
        })
    }

    fn is_of_kind(&self, parts: &[&str]) -> bool {
        parts.iter().any(|part| self.kind.contains(part))
    }

    /// Whether SQLite stores equal values of this type alike, by its rules for type names.
    fn has_one_form(&self) -> bool {
        self.is_of_kind(&["INT", "CHAR", "CLOB", "TEXT", "REAL", "FLOA", "DOUB"])
    }

    /// Converts a value as this column stores it, in SQL. An index on an expression sees the converted value.
    pub(crate) fn stored(&self, value: &str) -> String {
        let cast = |kind| format!("WHEN v=CAST(v AS {kind}) THEN CAST(v AS {kind}) ");
        let is_integer = self.is_of_kind(&["INT"]);
        let cases = if !is_integer && self.is_of_kind(&["CHAR", "CLOB", "TEXT"]) {
            "WHEN typeof(v)<>'blob' THEN CAST(v AS TEXT) ".to_owned()
        } else if !is_integer && (self.is_of_kind(&["BLOB"]) || ["", "ANY"].contains(&&*self.kind))
        {
            return value.to_owned();
        } else if !is_integer && self.is_of_kind(&["REAL", "FLOA", "DOUB"]) {
            cast("REAL")
        } else {
            cast("INTEGER") + &cast("NUMERIC")
        };
        format!("(SELECT CASE {cases}ELSE v END FROM (SELECT {value} v))")
    }

    /// The column as consumers of its rows see it, without its foreign keys.
    pub(crate) fn declared(&self) -> declared::Column {
        let kind = if self.is_of_kind(&["INT"]) {
            Kind::Integer
        } else if self.is_of_kind(&["CHAR", "CLOB", "TEXT"]) {
            Kind::Text
        } else if self.is_of_kind(&["BOOL"]) {
            Kind::Bit
        } else if self.is_of_kind(&["BLOB", "REAL", "FLOA", "DOUB"])
            || ["", "ANY"].contains(&&*self.kind)
        {
            Kind::Other
        } else {
            Kind::Numeric
        };
        declared::Column {
            name: self.name.clone(),
            type_name: self.kind.to_lowercase(),
            kind,
            in_key: usize::try_from(self.key - 1).ok(),
            is_primary: self.is_primary,
            ..declared::Column::default()
        }
    }

    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }
}

impl Table {
    /// Looks a table up for the log, with its primary key and the `chosen` columns that it has. `None` chooses all.
    pub(crate) fn inspect(
        connection: &Connection,
        definitions: &Definitions,
        name: &str,
        chosen: Option<&[String]>,
    ) -> Result<Self, Error> {
        let table = Self::inspect_any_width(connection, definitions, name, chosen)?;
        if table.columns.len() > MAX_COLUMNS {
            return Err(Error::TooManyColumns {
                columns: table.columns.len(),
                table: table.name,
            });
        }
        Ok(table)
    }

    /// Like [`inspect`](Self::inspect), without the log's limit on columns.
    ///
    /// A unique index is the key only if its columns are chosen: the oldest index may change, and reveal a secret.
    pub(crate) fn inspect_any_width(
        connection: &Connection,
        definitions: &Definitions,
        name: &str,
        chosen: Option<&[String]>,
    ) -> Result<Self, Error> {
        let name = find(definitions, name)?;
        let doing = "read the columns of a table";
        let mut columns = Column::all(connection, &name).doing(doing)?;
        let rowid = rowid(connection, &name, &columns).doing(doing)?;
        columns.retain(|it| {
            it.key > 0 || chosen.is_none_or(|all| all.iter().any(|name| it.is_called(name)))
        });
        let is_chosen = |name: &str| columns.iter().any(|it| it.is_called(name));
        let (key_index, terms) =
            key_index(connection, definitions, &name, is_chosen).doing(doing)?;
        for (place, (term, _)) in (1..).zip(&terms) {
            let is_term = |it: &&mut Column| it.key == 0 && Some(&it.name) == term.as_ref();
            if let Some(column) = columns.iter_mut().find(is_term) {
                column.key = place;
            }
        }
        let columns = readable(connection, &name, columns)?;
        let mut keys: Vec<usize> = (0..columns.len()).collect();
        keys.retain(|nth| columns[*nth].key > 0);
        keys.sort_unstable_by_key(|nth| columns[*nth].key);
        if keys.is_empty() {
            return Err(Error::NoPrimaryKey { table: name });
        }
        Ok(Self {
            key_collations: terms.into_iter().map(|(_, collation)| collation).collect(),
            name,
            columns,
            keys,
            key_index,
            rowid,
        })
    }

    pub(crate) fn watches(&self, column: &str) -> bool {
        self.columns.iter().any(|it| it.is_called(column))
    }

    /// Whether the primary key is another name of the rowid.
    pub(crate) fn has_integer_key(&self) -> bool {
        self.key_collations.is_empty()
    }

    /// Whether several rows may have the same key, as it may be NULL.
    pub(crate) fn has_nullable_key(&self) -> bool {
        let is_nullable = |column: &usize| !self.columns[*column].is_not_null;
        self.rowid.is_some() && !self.has_integer_key() && self.keys.iter().any(is_nullable)
    }

    /// Whether keys that are equal for SQLite are the same bytes.
    pub(crate) fn has_exact_key(&self) -> bool {
        let is_binary = |collation: &String| collation.eq_ignore_ascii_case("BINARY");
        let has_one_form = |key: &usize| self.columns[*key].has_one_form();
        self.key_collations.iter().all(is_binary) && self.keys.iter().all(has_one_form)
    }

    pub(crate) fn column_names(&self) -> Vec<String> {
        self.columns.iter().map(|it| it.name.clone()).collect()
    }
}

/// The index of the primary key, and its terms. For a table without one, it is the oldest unique index that covers
/// every row, and whose terms are distinct, ordinary `NOT NULL` columns that are chosen.
fn key_index(
    connection: &Connection,
    definitions: &Definitions,
    table: &str,
    is_chosen: impl Fn(&str) -> bool,
) -> rusqlite::Result<(Option<String>, Vec<Term>)> {
    let sql = "SELECT list.name FROM pragma_index_list(?1) AS list WHERE list.origin = 'pk' \
        OR list.\"unique\" AND NOT list.partial AND NOT EXISTS (SELECT 1 FROM pragma_table_xinfo(?1) WHERE pk) \
            AND (SELECT count(*) = count(DISTINCT own.cid) FROM pragma_index_info(list.name) AS term \
                LEFT JOIN pragma_table_xinfo(?1) AS own ON own.cid = term.cid AND own.\"notnull\" AND NOT own.hidden)";
    let mut indexes = query::<String>(connection, sql, [table], |row| row.get(0))?;
    indexes.sort_by_key(|index| definitions.get(index).map(|index| index.rowid));
    for index in indexes {
        let terms = index_terms(connection, &index)?;
        if terms
            .iter()
            .all(|(name, _)| name.as_deref().is_some_and(&is_chosen))
        {
            return Ok((Some(index), terms));
        }
    }
    Ok((None, Vec::new()))
}

/// The column and the collation of a term of an index. An expression has no column.
pub(crate) type Term = (Option<String>, String);

pub(crate) fn index_terms(connection: &Connection, index: &str) -> rusqlite::Result<Vec<Term>> {
    let sql = "SELECT name, coll FROM pragma_index_xinfo(?1) WHERE key ORDER BY seqno";
    query(connection, sql, [index], |row| row.try_into())
}

/// The name of the table as it was created.
fn find(definitions: &Definitions, name: &str) -> Result<String, Error> {
    let found = definitions
        .get(name)
        .filter(|found| found.kind != definitions::Kind::Index);
    let table = found.map_or(name, |found| &found.name).to_owned();
    let lower = table.to_ascii_lowercase();
    let kind = match found.map(|found| found.kind) {
        _ if lower.starts_with("sqlite_") => "a table of SQLite",
        None => return Err(Error::NoSuchTable { table }),
        _ if lower.starts_with("kvwatch_") => "a table of kvwatch-sqlite",
        Some(definitions::Kind::View) => "a view",
        Some(definitions::Kind::VirtualTable) => "a virtual table",
        Some(_) => return Ok(table),
    };
    Err(Error::NotATable { table, kind })
}

/// Leaves out the columns that only the application can read. Other writers would fail in a trigger that names them.
fn readable(
    connection: &Connection,
    table: &str,
    columns: Vec<Column>,
) -> Result<Vec<Column>, Error> {
    let can_read =
        |what: &str| match connection.prepare(&format!("SELECT {what} FROM {}", quote(table))) {
            Err(error) if LACKS.iter().any(|it| error.to_string().starts_with(it)) => Ok(false),
            prepared => prepared.map(|_| true).doing("read the columns of a table"),
        };
    if can_read("*")? {
        return Ok(columns);
    }
    let mut kept = Vec::new();
    for column in columns {
        if can_read(&quote(&column.name))? {
            kept.push(column);
        } else if column.key > 0 {
            let (table, column) = (table.to_owned(), column.name);
            return Err(Error::Unreadable { table, column });
        }
    }
    Ok(kept)
}

fn rowid(
    connection: &Connection,
    table: &str,
    columns: &[Column],
) -> rusqlite::Result<Option<&'static str>> {
    // Only a table `WITHOUT ROWID` is an index too.
    let is_index: bool = value(
        connection,
        "SELECT count(*) FROM pragma_index_info(?1)",
        [table],
    )?;
    let is_free = |name: &&str| !columns.iter().any(|column| column.is_called(name));
    Ok(ROWID_NAMES.into_iter().find(is_free).filter(|_| !is_index))
}

/// A name as SQLite reads it, whatever characters it has.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A text as an SQL literal.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The first column of a query's only row.
pub(crate) fn value<T: FromSql>(
    db: &Connection,
    sql: &str,
    of: impl Params,
) -> rusqlite::Result<T> {
    db.prepare_cached(sql)?.query_row(of, |row| row.get(0))
}

/// Collects the rows of a query.
pub(crate) fn query<T>(
    connection: &Connection,
    sql: &str,
    values: impl Params,
    read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    let mut statement = connection.prepare_cached(sql)?;
    statement.query_map(values, read)?.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_rowid_behind_columns() {
        let connection = Connection::open_in_memory().unwrap();
        let create = "CREATE TABLE a(_rowid_ TEXT PRIMARY KEY); \
                      CREATE TABLE b(k INTEGER PRIMARY KEY) WITHOUT ROWID; \
                      CREATE TABLE c(k INTEGER PRIMARY KEY)";
        connection.execute_batch(create).unwrap();
        let definitions = Definitions::read(&connection).unwrap();
        let table = |name| Table::inspect(&connection, &definitions, name, None).unwrap();
        let (a, b, c) = (table("A"), table("b"), table("c"));
        assert_eq!(
            [a.rowid, b.rowid, c.rowid],
            [Some("rowid"), None, Some("_rowid_")]
        );
        assert_eq!(
            [&a, &b, &c].map(Table::has_integer_key),
            [false, false, true]
        );
        assert_eq!(
            [&a, &b, &c].map(Table::has_nullable_key),
            [true, false, false]
        );
    }
}
