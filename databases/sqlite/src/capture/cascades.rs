//! The further writes that a change of a table causes, through foreign keys and the application's triggers.

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;

use crate::capture::definitions::{Definition, Definitions, Kind, lossy_text};
use crate::capture::schema::query;
use crate::capture::tokens::{Token, tokenize};

/// The parent and the child of each foreign key whose action writes to the child.
const ACTIONS: &str = "SELECT reference.\"table\", child.name \
    FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS reference \
    WHERE child.type = 'table' AND child.sql LIKE '%references%' \
    AND (reference.on_delete NOT IN ('NO ACTION', 'RESTRICT') OR reference.on_update NOT IN ('NO ACTION', 'RESTRICT'))";

/// The foreign keys and triggers of a whole schema. All names of tables are in lower case.
#[derive(Debug, Default)]
pub(crate) struct Cascades {
    children: HashMap<String, Vec<String>>,
    /// The tables that have triggers of the application.
    triggers: HashMap<String, Writes>,
    /// Whether the application's schema has `RAISE(FAIL)`, `OR FAIL` or `ON CONFLICT FAIL`.
    mentions_fail: bool,
}

/// The earliest time at which one of a table's triggers writes. A later variant wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Writes {
    #[default]
    Never,
    After,
    Before,
}

/// What may happen in the middle of a change of one table.
#[derive(Debug)]
pub(crate) struct Effects {
    /// Triggers or foreign keys may change the table again.
    pub(crate) nests: bool,
    /// A `BEFORE` trigger of the application writes.
    pub(crate) writes_before: bool,
    /// A trigger in the action of a foreign key may `FAIL`.
    pub(crate) may_fail: bool,
}

impl Cascades {
    pub(crate) fn read(
        connection: &Connection,
        definitions: &Definitions,
    ) -> rusqlite::Result<Self> {
        let mut cascades = Self::default();
        let names = |row: &rusqlite::Row<'_>| Ok((lossy_text(row, 0)?, lossy_text(row, 1)?));
        for (parent, child) in query(connection, ACTIONS, [], names)? {
            let children = cascades.children.entry(parent.to_ascii_lowercase());
            children.or_default().push(child.to_ascii_lowercase());
        }
        for trigger in definitions
            .all()
            .filter(|object| object.kind == Kind::Trigger)
        {
            let table = trigger.table.to_ascii_lowercase();
            let writes = cascades.triggers.entry(table).or_default();
            *writes = Writes::from_trigger(trigger).max(*writes);
        }
        // Only a trigger can make a cascade fail.
        cascades.mentions_fail =
            !cascades.triggers.is_empty() && definitions.all().any(mentions_fail);
        Ok(cascades)
    }

    pub(crate) fn effects_of(&self, table: &str) -> Effects {
        let table = table.to_ascii_lowercase();
        let own = self.triggers.get(&table).copied().unwrap_or_default();
        let mut effects = Effects {
            nests: own != Writes::Never,
            writes_before: own == Writes::Before,
            may_fail: false,
        };
        let mut reached = HashSet::new();
        let mut parents = vec![&table];
        while let Some(parent) = parents.pop() {
            for child in self.children.get(parent).into_iter().flatten() {
                if !reached.insert(child) {
                    continue;
                }
                parents.push(child);
                effects.nests |= *child == table;
                if let Some(writes) = self.triggers.get(child) {
                    effects.nests |= *writes != Writes::Never;
                    effects.may_fail |= self.mentions_fail;
                }
            }
        }
        effects
    }
}

impl Writes {
    fn from_trigger(trigger: &Definition) -> Self {
        let sql = trigger.lossy_sql();
        let tokens = tokenize(&sql);
        let is_write = |word: &Token<'_>| word.is_any(&["INSERT", "UPDATE", "DELETE", "REPLACE"]);
        // The first such word is the trigger's event.
        let Some(event) = tokens.iter().position(is_write) else {
            return Self::Never;
        };
        if !tokens[event + 1..].iter().any(is_write) {
            Self::Never
        } else if tokens[event - 1].is("AFTER") {
            Self::After
        } else {
            Self::Before
        }
    }
}

fn mentions_fail(object: &Definition) -> bool {
    !object.name.starts_with("kvwatch_")
        && tokenize(&object.lossy_sql())
            .iter()
            .any(|word| word.is("FAIL"))
}
