//! The column lists that a follower has seen.
//!
//! `DROP COLUMN .. CASCADE` removes a whole list, and so does a migration that replaces the table. Neither is meant to
//! publish the hidden columns, so only another list widens a running follower. A new follower cannot tell that
//! there was a list, so no follower starts while it would depend on one.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::name::{Name, PUBLIC};
use super::table::Table;
use crate::error::Error;
use crate::warning::warn_once;

/// The last list of each table, by its name in keys. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lists(Arc<Mutex<HashMap<String, Vec<String>>>>);

/// Says that only a list limits a table to these columns, and names the lasting alternatives.
pub(crate) fn only_a_list<'a>(table: &Name, columns: impl Iterator<Item = &'a str>) -> String {
    // Without its schema, the name could mean another table on the search path.
    let schema = if table.schema == PUBLIC {
        "public."
    } else {
        ""
    };
    let mut argument = format!("{schema}{table}={}", Vec::from_iter(columns).join(","));
    if argument.contains(['"', ' ']) {
        argument = format!("'{}'", argument.replace('\'', r"'\''"));
    }
    format!(
        "only a column list hides some of its columns, and a migration can remove that list: add `--columns {argument}`, \
         call `table_columns`, or grant the role only these columns"
    )
}

impl Lists {
    /// Refuses to start with a table whose columns only a list hides, unless an earlier driver has noted its list.
    pub(crate) fn check_start(&self, table: &Table) -> Result<(), Error> {
        if !table.relies_on_list || self.0.lock().contains_key(&table.name.in_keys()) {
            return Ok(());
        }
        let columns = table.columns.iter().map(|column| &*column.name);
        Err(table.unfit(only_a_list(&table.name, columns)))
    }

    /// Notes the table's list, or narrows the table to its last one. The key always stays.
    pub(crate) fn apply(&self, table: &mut Table) {
        let name = table.name.in_keys();
        if table.has_list {
            let columns = Vec::from_iter(table.columns.iter().map(|column| column.name.clone()));
            if table.relies_on_list {
                warn_once(&format!(
                    "the next start will refuse table {}, because {}",
                    table.name,
                    only_a_list(&table.name, columns.iter().map(String::as_str))
                ));
            }
            self.0.lock().insert(name, columns);
            return;
        }
        let Some(listed) = self.0.lock().get(&name).cloned() else {
            return;
        };
        warn_once(&format!(
            "table {} has lost its column list ({}), which holds only until a restart: set it again with ALTER PUBLICATION",
            table.name,
            listed.join(", ")
        ));
        for nth in (0..table.columns.len()).rev() {
            if table.key.contains(&nth) || listed.contains(&table.columns[nth].name) {
                continue;
            }
            table.columns.remove(nth);
            table.is_partial = true;
            for position in table.key.iter_mut().filter(|position| **position > nth) {
                *position -= 1;
            }
        }
    }
}
