//! The arguments of the commands that change triggers.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kvwatch_sqlite::Retention;

#[derive(Debug, Args)]
pub(crate) struct Install {
    /// The database
    pub(crate) file: PathBuf,
    /// Log the changes of this table. May be repeated
    #[arg(long = "table", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
    /// Log only the primary key and these columns of one table, to keep secrets and blobs out
    #[arg(long, value_name = "A,B", value_delimiter = ',', requires = "tables")]
    pub(crate) columns: Option<Vec<String>>,
    /// Keep this many changes in the log, or `unlimited`. A new log keeps 1000000
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| Limit::parse(text, &[("", 1)]))]
    keep_changes: Option<Limit>,
    /// Keep this much of the log, such as 500KiB or 2MiB, or `unlimited`. A new log keeps 256MiB
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| Limit::parse(text, BYTES))]
    keep_size: Option<Limit>,
    /// Keep changes for this long, such as 90s, 30m, 12h or 7d, or `unlimited`, as a new log does
    #[arg(long, value_name = "AGE", value_parser = |text: &str| Limit::parse(text, SECONDS))]
    keep_age: Option<Limit>,
}

impl Install {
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

const BYTES: &[(&str, u64)] = &[
    ("", 1),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];
const SECONDS: &[(&str, u64)] = &[("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];

/// One limit of the retention. `None` for `unlimited`.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

impl Limit {
    fn parse(text: &str, units: &[(&str, u64)]) -> Result<Self, String> {
        if text == "unlimited" {
            return Ok(Self(None));
        }
        let (number, unit) = text.split_at(
            text.find(|c: char| !c.is_ascii_digit())
                .unwrap_or(text.len()),
        );
        let factor = units
            .iter()
            .find(|it| it.0.eq_ignore_ascii_case(unit.trim()));
        let limit = factor.and_then(|it| number.parse::<u64>().ok()?.checked_mul(it.1));
        limit
            .filter(|it| *it > 0)
            .map(|it| Self(Some(it)))
            .ok_or_else(|| {
                let examples: Vec<_> = units.iter().map(|it| format!("5{}", it.0)).collect();
                format!(
                    "write `unlimited`, or a whole number above 0 such as {}",
                    examples.join(", ")
                )
            })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The database
    pub(crate) file: PathBuf,
    /// Remove only the triggers of this table. May be repeated
    #[arg(long = "table", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
}
