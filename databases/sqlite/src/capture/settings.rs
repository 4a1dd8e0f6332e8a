//! What is watched in a database, and how much of the log is kept. These settings belong to the file.

use std::collections::HashMap;

use kvwatch_log::Retention;
use rusqlite::Connection;

use crate::capture::definitions::Definitions;
use crate::capture::retention;
use crate::capture::schema::{Table, query};
use crate::capture::state::unless_dropped;
use crate::capture::triggers::{chosen_in, logged_in};
use crate::error::Error;

/// The watched name and the trigger for inserts of each table that still has that name.
const INSERT_TRIGGERS: &str = "SELECT substr(name, length('kvwatch_insert_') + 1) AS watched, sql FROM sqlite_master \
    WHERE name GLOB 'kvwatch_insert_*' AND tbl_name = watched COLLATE NOCASE";

/// A watched table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) table: String,
    /// The columns beside the primary key. `None` for all.
    pub(crate) columns: Option<Vec<String>>,
}

impl Choice {
    /// Like [`Table::inspect`], for the name under which the table is watched. The table keeps that
    /// spelling, and so its keys, even if a migration has changed the case of its name.
    pub(crate) fn inspect(
        &self,
        connection: &Connection,
        definitions: &Definitions,
    ) -> Result<Table, Error> {
        let chosen = self.columns.as_deref();
        let mut table = Table::inspect(connection, definitions, &self.table, chosen)?;
        table.name.clone_from(&self.table);
        Ok(table)
    }

    /// Like [`inspect`](Self::inspect). `None` if a migration has left no ordinary table of this name.
    /// A table that has lost its key is an error, because it still has rows.
    pub(crate) fn if_watchable(
        &self,
        connection: &Connection,
        definitions: &Definitions,
    ) -> Result<Option<Table>, Error> {
        match self.inspect(connection, definitions) {
            Err(Error::NoSuchTable { .. } | Error::NotATable { .. }) => Ok(None),
            table => table.map(Some),
        }
    }

    /// Repairs of earlier releases gave the keys a new letter case, and left the old one in the settings.
    fn spell_as_logged(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        let sql = "SELECT name FROM kvwatch_shapes WHERE id = (SELECT shape FROM kvwatch_tables WHERE name = ?1)";
        let names = unless_dropped(query(connection, sql, [&self.table], |row| row.get(0)))?;
        if let Some(name) = names.unwrap_or_default().pop() {
            self.table = name;
        }
        Ok(())
    }

    /// Gives renamed columns their new names, which SQLite has written into the triggers.
    fn follow_renames(
        &mut self,
        connection: &Connection,
        triggers: &HashMap<String, String>,
    ) -> rusqlite::Result<()> {
        let (Some(chosen), Some(trigger)) = (&mut self.columns, triggers.get(&self.table)) else {
            return Ok(());
        };
        let sql = "SELECT columns FROM kvwatch_shapes WHERE id = (SELECT shape FROM kvwatch_tables WHERE name = ?1)";
        let found = query::<String>(connection, sql, [&self.table], |row| row.get(0));
        let Some(installed) = unless_dropped(found)?.unwrap_or_default().pop() else {
            return Ok(());
        };
        let installed: Vec<String> = serde_json::from_str(&installed).unwrap_or_default();
        let logged = logged_in(trigger);
        let is_whole = logged.len() == installed.len();
        for name in chosen.iter_mut().filter(|_| is_whole) {
            let is_it = |it: &String| it.eq_ignore_ascii_case(name);
            if let Some(nth) = installed.iter().position(is_it) {
                name.clone_from(&logged[nth]);
            }
        }
        Ok(())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) tables: Vec<Choice>,
    pub(crate) retention: Retention,
}

impl Settings {
    pub(crate) fn load(connection: &Connection) -> rusqlite::Result<Self> {
        let sql = "SELECT name, chosen FROM kvwatch_tables ORDER BY name";
        let mut tables = query(connection, sql, [], |row| {
            let chosen: Option<String> = row.get(1)?;
            Ok(Choice {
                table: row.get(0)?,
                columns: chosen.map(|json| serde_json::from_str(&json).unwrap_or_default()),
            })
        })?;
        let mut triggers = HashMap::new();
        if tables.iter().any(|choice| choice.columns.is_some()) {
            triggers.extend(query::<(String, String)>(
                connection,
                INSERT_TRIGGERS,
                [],
                |row| row.try_into(),
            )?);
        }
        for choice in &mut tables {
            choice.spell_as_logged(connection)?;
            choice.follow_renames(connection, &triggers)?;
        }
        let retention = retention::load(connection)?.unwrap_or_default();
        Ok(Self { tables, retention })
    }

    /// The settings of a log whose tables were dropped or emptied, as far as its triggers and other remains tell.
    pub(crate) fn salvage(connection: &Connection, mut known: Self) -> rusqlite::Result<Self> {
        // The name of a trigger keeps the name under which its table was watched.
        let sql = "SELECT substr(name, length('kvwatch_insert_') + 1), sql FROM sqlite_master \
                   WHERE type = 'trigger' AND name GLOB 'kvwatch_insert_*'";
        let logged = query(connection, sql, [], |row| {
            let columns = chosen_in(&row.get::<_, String>(1)?);
            row.get(0).map(|table| Choice { table, columns })
        })?;
        let stored = match Self::load(connection) {
            Err(error) if crate::file::is_passing(&error) => return Err(error),
            // Format 1 has another list, so any other error counts as none.
            stored => stored.unwrap_or_default().tables,
        };
        // The triggers come last, because only they follow renamed columns.
        for choice in stored.into_iter().chain(logged) {
            known.watch(choice);
        }
        let retention = unless_dropped(retention::load(connection))?.flatten();
        known.retention = retention.unwrap_or(known.retention);
        Ok(known)
    }

    pub(crate) fn find(&self, table: &str) -> Option<&Choice> {
        let mut tables = self.tables.iter();
        tables.find(|it| it.table.eq_ignore_ascii_case(table))
    }

    pub(crate) fn unwatch(&mut self, table: &str) {
        let tables = &mut self.tables;
        tables.retain(|it| !it.table.eq_ignore_ascii_case(table));
    }

    /// Watches a table under this spelling. An earlier choice of columns stays unless this one names others.
    pub(crate) fn watch(&mut self, mut choice: Choice) {
        let known = self.find(&choice.table);
        choice.columns = choice.columns.or_else(|| known?.columns.clone());
        if known != Some(&choice) {
            self.unwatch(&choice.table);
            self.tables.push(choice);
        }
    }
}
