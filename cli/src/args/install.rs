//! The arguments of `install` and `remove`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kvwatch_sqlite::Retention;

use super::columns::{KeyColumns, shown_or_bare};
use super::{count, duration, help, size};

#[derive(Debug, Args)]
pub(crate) struct Install {
    /// A SQLite file, or postgres://USER@HOST/DATABASE
    #[arg(value_name = "DATABASE")]
    pub(crate) file: PathBuf,
    /// Log the changes of this table. May be repeated
    #[arg(long = "table", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
    /// Log only these columns of one SQLite table, and its primary key
    ///
    /// This keeps secrets and blobs out of the log. TABLE=A,B also names the table.
    ///
    /// With --slot, TABLE=A,B records the columns that the consumer must show, and hides nothing. TABLE=* clears that
    /// list. Repeat the flag for each table. It also adds the table to the slot.
    #[arg(long, value_name = "A,B")]
    pub(crate) columns: Option<Vec<String>>,
    /// The values of `--columns` if there is a slot.
    #[arg(skip)]
    pub(crate) lists: Vec<KeyColumns>,
    /// For PostgreSQL: print the SQL for a migration, and do not connect
    #[arg(long, conflicts_with = "columns")]
    pub(crate) sql: bool,
    /// For PostgreSQL: keep each change in this slot, until `run` or `tail` consumes it
    ///
    /// The server keeps its log for the slot, so remove a slot that you no longer consume.
    #[arg(long, value_name = "NAME")]
    pub(crate) slot: Option<String>,
    /// Let the slot's consumer load the existing rows too
    ///
    /// Each time that you give this flag, the consumer gets a `reset`, all rows as `state`, and `ready`.
    #[arg(long, requires = "slot", conflicts_with = "sql")]
    pub(crate) state: bool,
    /// Load only this table of a slot with a state, and add it if it is new. May be repeated
    ///
    /// The consumer gets a `truncate` and the rows of each, and then `ready`. There is no `reset`.
    #[arg(long = "load", value_name = "TABLE", requires = "slot", conflicts_with_all = ["sql", "state"])]
    pub(crate) loads: Vec<String>,
    /// Create the slot although the server has no max_slot_wal_keep_size
    ///
    /// A slot that nobody consumes then fills the server's disk.
    #[arg(long, requires = "slot")]
    pub(crate) allow_unlimited_wal: bool,
    /// Keep this many changes, or `unlimited`. A new log keeps 1000000
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| Limit::parse(text, changes))]
    #[arg(help_heading = help::LOG)]
    keep_changes: Option<Limit>,
    /// Keep this much, such as 2MiB, or `unlimited`. A new log keeps 256MiB
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| Limit::parse(text, bytes))]
    #[arg(help_heading = help::LOG)]
    keep_size: Option<Limit>,
    /// Keep changes for this long, such as 90s, 30m, 12h or 7d
    ///
    /// A new log has the age `unlimited`.
    #[arg(long, value_name = "AGE", value_parser = |text: &str| Limit::parse(text, seconds))]
    #[arg(help_heading = help::LOG)]
    keep_age: Option<Limit>,
}

impl Install {
    /// Moves the table of `--columns TABLE=A,B` to `--table`.
    pub(super) fn complete_columns(&mut self) -> Result<(), &'static str> {
        if self.slot.is_some() {
            return self.complete_lists();
        }
        if let Some(lists) = &mut self.columns {
            *lists = lists.join(",").split(',').map(str::to_owned).collect();
        }
        for column in self.columns.iter_mut().flatten() {
            if let Some((table, name)) = column.split_once('=') {
                if self.tables.is_empty() {
                    self.tables.push(table.trim().to_owned());
                }
                // Otherwise the `=` may be a part of the column's name.
                if self.tables[0].trim().eq_ignore_ascii_case(table.trim()) {
                    *column = name.to_owned();
                }
            }
        }
        if self.columns.is_some() && self.tables.is_empty() {
            return Err("--columns needs a table: add --table NAME");
        }
        Ok(())
    }

    fn complete_lists(&mut self) -> Result<(), &'static str> {
        for text in self.columns.take().unwrap_or_default() {
            let list = shown_or_bare(&text)?;
            if list.table.is_empty() {
                return Err("with --slot, write --columns TABLE=A,B or TABLE=*");
            }
            self.lists.push(list);
        }
        Ok(())
    }

    /// The columns of `--columns`, which belong to the only table.
    pub(crate) fn chosen_columns(&self) -> Result<Option<Vec<&str>>, &'static str> {
        let Some(columns) = &self.columns else {
            return Ok(None);
        };
        if self.tables.len() > 1 {
            return Err("--columns belongs to one table: install each table by itself");
        }
        let columns = columns.iter().map(|column| column.trim().trim_matches('"'));
        Ok(Some(columns.filter(|column| !column.is_empty()).collect()))
    }

    /// Replaces the limits that the flags name. Returns `None` if they name none.
    pub(crate) fn retention(&self, stored: Retention) -> Option<Retention> {
        self.keep_changes.or(self.keep_size).or(self.keep_age)?;
        let events = self.keep_changes.map_or(stored.max_events(), |it| it.0);
        let bytes = self.keep_size.map_or(stored.max_bytes(), |it| it.0);
        let age = self
            .keep_age
            .map_or(stored.max_age(), |it| it.0.map(Duration::from_secs));
        let retention = Retention::unlimited();
        let retention = events.map_or(retention, |it| retention.events(it));
        let retention = bytes.map_or(retention, |it| retention.bytes(it));
        Some(age.map_or(retention, |it| retention.age(it)))
    }
}

/// One limit of the retention. `None` for `unlimited`.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

impl Limit {
    fn parse(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("unlimited") {
            return Ok(Self(None));
        }
        let limit = parse(text).map_err(|advice| advice + ", or `unlimited`");
        limit.map(Some).map(Self)
    }
}

fn changes(text: &str) -> Result<u64, String> {
    count::parse(text).map(NonZeroU64::get)
}

fn bytes(text: &str) -> Result<u64, String> {
    size::parse(text).map(|it| it as u64)
}

/// The log counts whole seconds. Rounding up drops no change early.
fn seconds(text: &str) -> Result<u64, String> {
    let age = duration::parse_any(text)?.filter(|age| *age >= Duration::from_secs(1));
    let age = age.ok_or("write an age of at least a second, such as 90s, 30m, 12h or 7d")?;
    Ok(age
        .as_secs()
        .saturating_add(u64::from(age.subsec_nanos() > 0)))
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// A SQLite file, or postgres://USER@HOST/DATABASE
    #[arg(value_name = "DATABASE")]
    pub(crate) file: PathBuf,
    /// Remove only the triggers of this table. May be repeated
    #[arg(long = "table", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
    /// For SQLite: confirm that the columns which `install --columns` hides become visible
    #[arg(long)]
    pub(crate) forget_columns: bool,
    /// For PostgreSQL: print the SQL for a migration, and do not connect
    #[arg(long)]
    pub(crate) sql: bool,
    /// For PostgreSQL: drop this slot and its unread changes, or take --table out of it
    #[arg(long, value_name = "NAME", conflicts_with = "sql")]
    pub(crate) slot: Option<String>,
}
