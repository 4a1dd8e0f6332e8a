//! The schema as it was last checked, to notice changes that were undone before anybody saw them.
//!
//! A program may drop the triggers, write, and create them again. Or it adds a unique index, replaces rows, and drops
//! it. The schema is the same afterwards, but SQLite has counted the statements. If it has counted more than the
//! visible changes explain, the log may be incomplete.

use std::collections::BTreeMap;

use rusqlite::Connection;

use crate::capture::schema::{query, value};
use crate::capture::state;

/// The version of a schema, and its objects.
#[derive(Debug)]
pub(crate) struct Catalog {
    version: i64,
    /// By their type and name: their table, and the length of their SQL.
    objects: BTreeMap<String, (String, i64)>,
    /// Pairs of a table and another one that it references, named like objects. They are not stored.
    references: Vec<(String, String)>,
}

impl Catalog {
    pub(crate) fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let sql = "SELECT type || ' ' || name, 'table ' || tbl_name, length(sql) FROM sqlite_master \
                   WHERE sql NOTNULL AND name <> 'sqlite_sequence'";
        let objects = query(connection, sql, [], |row| {
            Ok((row.get(0)?, (row.get(1)?, row.get(2)?)))
        })?;
        let sql = "SELECT 'table ' || child.name, 'table ' || parent.name FROM sqlite_master AS child, \
                   pragma_foreign_key_list(child.name) AS reference CROSS JOIN sqlite_master AS parent \
                   WHERE child.type = 'table' AND parent.type = 'table' AND parent.name <> child.name \
                   AND parent.name = reference.\"table\" COLLATE NOCASE";
        Ok(Self {
            references: query(connection, sql, [], |row| row.try_into())?,
            version: state::schema_version(connection)?,
            objects: objects.into_iter().collect(),
        })
    }

    /// The catalog that was checked last. Followers note later checks beside the database, where they may write.
    pub(crate) fn checked(log: &Connection, side: &Connection) -> rusqlite::Result<Option<Self>> {
        let is_later = state::get::<i64>(side, "installed")? == state::get(log, "installed")?;
        let stored = state::get_json(if is_later { side } else { log }, "catalog")?;
        Ok(stored.map(|(version, objects)| Self {
            version,
            objects,
            references: Vec::new(),
        }))
    }

    /// Stores the catalog in the database, where it outdates the one beside it. Also records the row of each
    /// unique index in `sqlite_master`, which triggers look at.
    pub(crate) fn store(&self, log: &Connection) -> rusqlite::Result<()> {
        log.execute_batch(
            "DELETE FROM kvwatch_state WHERE name GLOB 'index *'; \
             INSERT INTO kvwatch_state SELECT 'index ' || name, rowid FROM sqlite_master WHERE sql GLOB 'CREATE UNIQUE *'",
        )?;
        self.store_after(log, value(log, "SELECT random()", [])?)
    }

    /// Stores the catalog as a successor of the one that the database has under this number.
    pub(crate) fn store_after(&self, to: &Connection, installed: i64) -> rusqlite::Result<()> {
        state::set(to, "installed", installed)?;
        state::set_json(to, "catalog", &(self.version, &self.objects))
    }

    /// The objects that were created, dropped or altered since `earlier`, by their type and name.
    pub(crate) fn changes<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a String> {
        let names = self.objects.keys().chain(earlier.objects.keys());
        names.filter(|it| self.objects.get(*it) != earlier.objects.get(*it))
    }

    /// Whether every statement since `earlier` has left its trace. It must never count a statement twice.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        let is_table = |name: &str| name.starts_with("table ");
        let is_changed = |name: &String| self.objects.get(name) != earlier.objects.get(name);
        // A rename also rewrites the tables that reference its table.
        let is_rewritten = |name: &String| {
            self.references
                .iter()
                .any(|it| it.0 == *name && is_changed(&it.1))
        };
        let is_watched = |name: &str| {
            self.objects
                .contains_key(&name.replacen("table ", "table kvwatch_spare_", 1))
        };
        let (mut created, mut dropped, mut others) = (0, 0, 0);
        for name in self.objects.keys().filter(|it| is_changed(it)) {
            match earlier.objects.get(name) {
                // One `ANALYZE` creates them beside `sqlite_stat1`.
                None if matches!(&**name, "table sqlite_stat3" | "table sqlite_stat4") => {}
                None if is_table(name) => created += 1,
                None => others += 1,
                Some(_) if !is_table(name) => {}
                // A watched column that is dropped and added again loses its values, and looks like one statement.
                Some(_) if is_watched(name) => return false,
                Some(_) => others += i64::from(!is_rewritten(name)),
            }
        }
        for (name, (table, _)) in &earlier.objects {
            if !self.objects.contains_key(name) {
                dropped += i64::from(is_table(name));
                // Indexes and triggers go with their table.
                others += i64::from(name.starts_with("view ") || self.objects.contains_key(table));
            }
        }
        // A renamed table is one statement. One more is `VACUUM`: it takes two to do and undo something.
        let explained = created.max(dropped) + others + 1;
        (0..=explained).contains(&(self.version - earlier.version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_explained(statements: &str) -> bool {
        let connection = Connection::open_in_memory().unwrap();
        let schema = "CREATE TABLE t(a UNIQUE, b); CREATE INDEX i ON t(b); CREATE TABLE u(a)";
        connection.execute_batch(schema).unwrap();
        let earlier = Catalog::read(&connection).unwrap();
        connection.execute_batch(statements).unwrap();
        Catalog::read(&connection).unwrap().follows(&earlier)
    }

    #[test]
    fn doubts_only_changes_that_were_undone() {
        let undone = "CREATE UNIQUE INDEX gone ON u(a); DROP INDEX gone";
        for visible in [
            "",
            "CREATE TABLE v(a INTEGER PRIMARY KEY AUTOINCREMENT); CREATE INDEX j ON v(a)",
            "ALTER TABLE t RENAME TO renamed",
            "ALTER TABLE t ADD COLUMN c; DROP INDEX i",
            "DROP TABLE t",
            "CREATE VIEW v AS SELECT 1",
        ] {
            assert!(is_explained(&format!("{visible}; VACUUM")), "{visible}");
            assert!(!is_explained(&format!("{visible}; {undone}")), "{visible}");
        }
    }
}
