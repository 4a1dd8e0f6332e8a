//! The schema as it was last checked, to notice changes that were undone before anybody saw them.
//!
//! A program may drop the triggers, write, and create them again. Or it adds a unique index, replaces rows, and drops
//! it. The schema is the same afterwards, but SQLite has counted the statements. If it has counted more than the
//! visible changes explain, the log may be incomplete.

use std::collections::BTreeMap;

use rusqlite::Connection;

use crate::capture::schema::{query, value};
use crate::capture::state::{self, SPARE};

/// The version of a schema, and its objects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Catalog {
    version: i64,
    /// By their type and name: their table, and the length of their SQL.
    objects: BTreeMap<String, (String, i64)>,
}

impl Catalog {
    pub(crate) fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let sql = "SELECT type || ' ' || name, 'table ' || tbl_name, length(sql) FROM sqlite_master \
                   WHERE sql NOTNULL AND name <> 'sqlite_sequence'";
        let objects = query(connection, sql, [], |row| {
            Ok((row.get(0)?, (row.get(1)?, row.get(2)?)))
        })?;
        Ok(Self {
            version: state::schema_version(connection)?,
            objects: objects.into_iter().collect(),
        })
    }

    /// The catalog that was checked last. Followers note later checks beside the database, where they may write.
    pub(crate) fn checked(log: &Connection, side: &Connection) -> rusqlite::Result<Option<Self>> {
        let is_later = state::get::<i64>(side, "installed")? == state::get(log, "installed")?;
        let stored = state::get_json(if is_later { side } else { log }, "catalog")?;
        Ok(stored.map(|(version, objects)| Self { version, objects }))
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
        let dropped = earlier
            .objects
            .keys()
            .filter(|it| !self.objects.contains_key(*it));
        let names = self.objects.keys().chain(dropped);
        names.filter(|it| self.objects.get(*it) != earlier.objects.get(*it))
    }

    /// The tables whose SQL has become longer since `earlier`, and by how many characters.
    pub(crate) fn grown_tables<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a str, usize)> {
        self.changes(earlier).filter_map(|name| {
            let (_, length) = self.objects.get(name)?;
            let (_, before) = earlier.objects.get(name)?;
            let growth = usize::try_from(length - before).ok()?;
            Some((name.strip_prefix("table ")?, growth))
        })
    }

    /// Whether the triggers were installed. They are not during a suspension.
    pub(crate) fn has_triggers(&self) -> bool {
        self.objects.contains_key("trigger kvwatch_trim")
    }

    /// Whether a trigger on a table of the log has changed. All watched tables share these.
    pub(crate) fn has_other_shared_triggers(&self, earlier: &Self) -> bool {
        let triggers = self
            .changes(earlier)
            .filter(|name| name.starts_with("trigger "));
        triggers
            .filter_map(|name| self.objects.get(name).or(earlier.objects.get(name)))
            .any(|(table, _)| table.starts_with("table kvwatch_"))
    }

    /// Whether every statement since `earlier` has left its trace, and none has altered a watched table.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        // A watched column that is dropped and added again loses its values, and looks like one statement.
        let is_watched = |name: &str| {
            let spare = name
                .strip_prefix("table ")
                .map(|it| format!("table {SPARE}{it}"));
            spare.is_some_and(|it| self.objects.contains_key(&it))
        };
        let is_kept = |name| self.objects.contains_key(name) && earlier.objects.contains_key(name);
        let mut changes = self.changes(earlier);
        !changes.any(|name| is_kept(name) && is_watched(name)) && self.explains(earlier)
    }

    /// Whether every statement since `earlier` has left its trace.
    pub(crate) fn explains(&self, earlier: &Self) -> bool {
        let is_altered = self
            .changes(earlier)
            .any(|name| earlier.objects.contains_key(name));
        // One statement may drop or rewrite any number of objects. One more is `VACUUM`: it takes two statements to do
        // and undo something.
        self.other_statements(earlier) <= u64::from(is_altered) + 1
    }

    /// The most statements since `earlier` that can have done anything but add an object.
    pub(crate) fn other_statements(&self, earlier: &Self) -> u64 {
        let mut tables = 0_i64;
        let mut others = 0;
        for name in self.changes(earlier) {
            let is_table = name.starts_with("table ");
            match (earlier.objects.get(name), self.objects.get(name)) {
                // One `ANALYZE` creates them beside `sqlite_stat1`.
                (None, _) if matches!(&**name, "table sqlite_stat3" | "table sqlite_stat4") => {}
                (None, _) if is_table => tables += 1,
                (None, _) => others += 1,
                // A new table may be this one under another name.
                (_, None) if is_table => tables -= 1,
                _ => {}
            }
        }
        if self.version < earlier.version {
            return u64::MAX;
        }
        (self.version - earlier.version - tables.max(0) - others)
            .try_into()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Statements whose traces overlap: they rewrite or drop several objects at once.
    const STATEMENTS: [&str; 13] = [
        "DROP TABLE t",
        "DROP TABLE u",
        "DROP INDEX i",
        "DROP TABLE f",
        "CREATE TABLE t(a)",
        "CREATE TABLE v(a INTEGER PRIMARY KEY AUTOINCREMENT)",
        "CREATE VIRTUAL TABLE v USING rtree(id, a, b)",
        "ALTER TABLE t RENAME TO v",
        "ALTER TABLE u RENAME TO t",
        "ALTER TABLE v RENAME TO t",
        "ALTER TABLE f RENAME TO v",
        "ALTER TABLE t RENAME a TO renamed",
        "ANALYZE",
    ];

    fn database() -> (Connection, Catalog) {
        let connection = Connection::open_in_memory().unwrap();
        let schema = "CREATE TABLE t(a UNIQUE, b); CREATE INDEX i ON t(b); CREATE INDEX j ON t(a, b); \
                      CREATE INDEX k ON t(b, a); CREATE TABLE u(a REFERENCES t(a)); CREATE TABLE c(a REFERENCES t(a)); \
                      CREATE TABLE d(a REFERENCES t(a)); CREATE VIRTUAL TABLE f USING rtree(id, a, b)";
        connection.execute_batch(schema).unwrap();
        let earlier = Catalog::read(&connection).unwrap();
        (connection, earlier)
    }

    /// Tries every continuation of these statements, up to three in all.
    fn hide_nothing(connection: &Connection, earlier: &Catalog, before: &[&str]) {
        for sql in STATEMENTS {
            connection.execute_batch("SAVEPOINT s").unwrap();
            if connection.execute_batch(sql).is_ok() {
                let (mut now, all) = (
                    Catalog::read(connection).unwrap(),
                    [before, &[sql]].concat(),
                );
                now.version += 2;
                assert!(!now.follows(earlier), "{all:?}");
                if all.len() < 3 {
                    hide_nothing(connection, earlier, &all);
                }
            }
            connection
                .execute_batch("ROLLBACK TO s; RELEASE s")
                .unwrap();
        }
    }

    #[test]
    fn no_migration_hides_two_statements() {
        let (connection, earlier) = database();
        hide_nothing(&connection, &earlier, &[]);
    }

    #[test]
    fn explains_visible_changes_and_a_vacuum() {
        for visible in [
            "",
            "CREATE TABLE v(a INTEGER PRIMARY KEY AUTOINCREMENT); CREATE INDEX l ON v(a)",
            "ALTER TABLE t RENAME TO renamed",
            "ALTER TABLE t ADD COLUMN c; CREATE INDEX l ON t(c); CREATE TABLE v(a)",
            "DROP INDEX i",
            "DROP TABLE t",
            "CREATE VIEW v AS SELECT 1",
        ] {
            let (connection, earlier) = database();
            connection
                .execute_batch(&format!("{visible}; VACUUM"))
                .unwrap();
            assert!(
                Catalog::read(&connection).unwrap().follows(&earlier),
                "{visible}"
            );
        }
    }
}
