//! The choices of `kvwatch install --columns`, which keep secrets out.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvwatch_sqlite::status::choices_file;

use crate::database::sqlite::Database;
use crate::error::Error;
use crate::terminal::quote;

/// The file with the choices of a database, at one time. Each new choice replaces it.
pub(super) struct Stamp {
    path: PathBuf,
    version: Option<Version>,
}

/// The time of the last change, the length and the inode.
type Version = (Option<SystemTime>, u64, u64);

impl Stamp {
    pub(super) fn of(database: &Path) -> Self {
        let path = choices_file(database);
        let version = version(&path);
        Self { path, version }
    }

    pub(super) fn has_changed(&self) -> bool {
        version(&self.path) != self.version
    }
}

/// Does not open the file, because clients may hold all file descriptors.
fn version(path: &Path) -> Option<Version> {
    let found = path.metadata().ok()?;
    #[cfg(unix)]
    let inode = std::os::unix::fs::MetadataExt::ino(&found);
    #[cfg(not(unix))]
    let inode = 0;
    Some((found.modified().ok(), found.len(), inode))
}

/// Refuses to read tables in full if one of them has chosen columns.
pub(super) fn refuse_chosen(
    database: &Database<'_>,
    tables: &[String],
    remedy: &str,
) -> Result<(), Error> {
    let is_chosen = |name: &&String| database.status.chosen.contains(&name.to_ascii_lowercase());
    let Some(name) = tables.iter().find(is_chosen) else {
        return Ok(());
    };
    let reason = format!("the read-only mode would show the columns that `{name}` leaves out");
    Err(format!("{reason}: {remedy}").into())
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
             again with `kvwatch install {file} --table {new} --columns {}`. `kvwatch remove {file} --table {} \
             --forget-columns` forgets the old choice",
            quote(columns.join(",")),
            quote(old)
        )
        .into());
    }
    Ok(())
}
