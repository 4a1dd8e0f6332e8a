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

    pub(crate) fn tables(&self) -> impl Iterator<Item = &String> {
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

/// Refuses to read tables in full if one of them may be the new name of a table with chosen columns.
pub(super) fn refuse_renamed(database: &Database<'_>, tables: &[String]) -> Result<(), Error> {
    for watched in &database.status.watched {
        let (old, Some(columns)) = (&watched.name, &watched.columns) else {
            continue;
        };
        let triggers_on = watched.triggers_on.as_ref().map(|it| database.spell(it));
        let (fate, new) = match triggers_on {
            Some(new) if !new.eq_ignore_ascii_case(old) && tables.contains(&new) => {
                (format!("is now `{new}`"), quote(new))
            }
            _ if database.has_table(old) => continue,
            _ => (
                "is missing, perhaps renamed".to_owned(),
                "NEW_NAME".to_owned(),
            ),
        };
        let file = quote(database.path.display());
        return Err(format!(
            "table `{old}` has chosen columns and {fate}, and the read-only mode would show all columns: choose them \
             again with `kvwatch install {file} --table {new} --columns {}`. `kvwatch remove {file} --table {}` \
             forgets the old choice",
            quote(columns.join(",")),
            quote(old)
        )
        .into());
    }
    Ok(())
}
