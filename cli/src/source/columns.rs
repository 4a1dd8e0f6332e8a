//! The choices of `kvwatch install --columns`, which keep secrets out.

use std::collections::BTreeMap;

use crate::database::Database;
use crate::error::Error;
use crate::terminal::quote;

/// The followed tables whose columns were chosen, with these columns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Columns(BTreeMap<String, Vec<String>>);

impl Columns {
    pub(super) fn of(database: &Database<'_>, tables: &[String]) -> Self {
        let chosen = |name: &String| Some((name.clone(), database.watched(name)?.columns.clone()?));
        Self(tables.iter().filter_map(chosen).collect())
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Refuses a later choice with further columns. A backup may be older than this one.
    pub(super) fn check(&self, later: &Self) -> Result<(), Error> {
        for (table, known) in &self.0 {
            let later = later.0.get(table);
            if !later.is_some_and(|later| later.iter().all(|it| known.contains(it))) {
                return Err(format!(
                    "the database would now show further columns of `{table}`: choose them with `kvwatch install \
                     --table {} --columns {}`, and start again",
                    quote(table),
                    quote(known.join(","))
                )
                .into());
            }
        }
        Ok(())
    }
}
