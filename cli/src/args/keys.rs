//! The flags that choose a source and its keys.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::columns::{self, Condition, KeyColumns};
use super::rules::{Operand, Rules};
use super::{duration, help, size};

const COLUMNS_NEED_TABLE: &str =
    "--columns: write TABLE=COLUMNS, such as users=id,name, unless you name exactly one table";

/// What to follow.
#[derive(Clone, Debug, Args)]
pub(crate) struct Keys {
    /// A SQLite file, or a URL: postgres://, etcd://, or http:// of a kvwatch server
    ///
    /// The URLs are postgres://USER@HOST/DATABASE, etcd://HOST:PORT[,HOST:PORT], etcds://HOST:PORT for TLS, and the
    /// http(s):// URL of `kvwatch serve`.
    pub(crate) source: PathBuf,
    /// Follow this table. May be repeated
    #[arg(long = "table", value_name = "NAME", help_heading = help::ROWS)]
    pub(crate) tables: Vec<String>,
    /// Follow the keys that start with this text. May be repeated
    #[arg(long = "prefix", value_name = "TEXT", help_heading = help::ROWS)]
    pub(crate) prefixes: Vec<String>,
    /// Put these columns before a table's primary key: todos=user_id
    ///
    /// This also follows the table. May be repeated.
    #[arg(long = "key", value_name = "TABLE=COLUMNS", value_parser = columns::key)]
    #[arg(help_heading = help::ROWS)]
    pub(crate) key_columns: Vec<KeyColumns>,
    /// Follow only the rows with this value: done=0, todos.due=NULL
    ///
    /// A row that stops matching is a delete, and one that starts matching is a put. COLUMN!=NULL is the only other
    /// test. Repeat the flag for more columns, which must all match, or for more values of one column. Without TABLE.,
    /// a column of --key narrows the tables of --key, and any other column filters every table. With --grant, write
    /// TABLE.COLUMN.
    #[arg(long = "where", value_name = "COLUMN=VALUE", value_parser = columns::condition)]
    #[arg(help_heading = help::ROWS)]
    pub(crate) conditions: Vec<Condition>,
    /// Show only these columns and the primary key: users=id,name
    ///
    /// May be repeated. With one table, `id,name` is enough.
    #[arg(long, value_name = "TABLE=COLUMNS", value_parser = columns::shown_or_bare)]
    #[arg(help_heading = help::ROWS)]
    pub(crate) columns: Vec<KeyColumns>,
    /// Only `serve` has these flags, and sets them here.
    #[arg(skip)]
    pub(crate) rules: Rules,
    /// Whether `serve` admits users by their tokens, or visitors.
    #[arg(skip)]
    pub(crate) has_users: bool,
    /// The largest total size of the rows, such as 500MB or 4GiB
    ///
    /// A row counts its key and JSON, plus 200 bytes on PostgreSQL or 128 on SQLite without triggers. The process may
    /// need more memory. Default: 1GiB, and 32MiB while PostgreSQL is polled.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    #[arg(help_heading = help::SOURCE, hide_short_help = true)]
    pub(crate) max_size: Option<usize>,
    /// Report the source as stale when it may lack a change that is this old
    ///
    /// Default: 10s plus the source's usual cycle.
    #[arg(long, value_name = "TIME", value_parser = duration::parse_positive)]
    #[arg(help_heading = help::SOURCE, hide_short_help = true)]
    pub(crate) stale_after: Option<Duration>,
    /// Wait for the source instead of failing at the start
    ///
    /// This waits for a source that is missing, unreachable or not yet permitted. `serve` also waits for the keys of
    /// --jwt-key-url.
    #[arg(long, help_heading = help::SOURCE)]
    pub(crate) wait_for_source: bool,
}

impl Keys {
    /// Gives `--columns` without a table the only one that the other flags name.
    pub(super) fn complete_columns(&mut self) -> Result<(), &'static str> {
        let keyed = self.key_columns.iter().map(|flag| &flag.table);
        let tables = BTreeSet::from_iter(self.tables.iter().chain(keyed).map(|table| table.trim()));
        let only = tables
            .first()
            .filter(|_| tables.len() == 1 && self.prefixes.is_empty());
        for flag in self.columns.iter_mut().filter(|flag| flag.table.is_empty()) {
            flag.table = (*only.ok_or(COLUMNS_NEED_TABLE)?).to_owned();
        }
        Ok(())
    }

    /// Whether the user has named any table or prefix.
    pub(crate) fn are_named(&self) -> bool {
        !self.tables.is_empty() || !self.prefixes.is_empty() || self.have_owners()
    }

    /// Whether the user gets other keys or values than the store has.
    pub(crate) fn are_derived(&self) -> bool {
        self.have_owners() || !self.columns.is_empty() || !self.conditions.is_empty()
    }

    fn have_owners(&self) -> bool {
        !self.key_columns.is_empty() || !self.rules.grants.is_empty()
    }

    /// The columns of the conditions that filter every table, because they name neither a table nor a column of `--key`.
    pub(crate) fn common_columns(&self) -> impl Iterator<Item = &str> {
        let is_common = |flag: &&Condition| {
            let mut leading = self.key_columns.iter().flat_map(|key| &key.columns);
            let is_leading = leading.any(|column| column.eq_ignore_ascii_case(&flag.name));
            !flag.name.contains('.') && (flag.is_negated || !is_leading)
        };
        self.conditions
            .iter()
            .filter(is_common)
            .map(|flag| &*flag.name)
    }

    /// Each column in the flags, after its table or alias.
    pub(crate) fn named_columns(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut named = Vec::<(&str, &str)>::new();
        for flag in self.columns.iter().chain(&self.key_columns) {
            named.extend(flag.columns.iter().map(|column| (&*flag.table, &**column)));
        }
        named.extend(
            self.conditions
                .iter()
                .filter_map(|flag| flag.name.rsplit_once('.')),
        );
        for rule in &self.rules.grants {
            // A condition of a rule may omit its table.
            let tested = rule
                .columns
                .iter()
                .filter_map(|flag| flag.name.rsplit('.').next());
            named.extend(tested.map(|column| (&*rule.table, column)));
            for comparison in &rule.comparisons {
                named.push((&rule.table, &comparison.column));
                if let Operand::Column { table, column } = &comparison.operand {
                    named.push((table, column));
                }
            }
        }
        named.into_iter()
    }

    /// Whether the user asks for all that the source offers, which may change.
    pub(crate) fn are_all(&self) -> bool {
        !self.are_named() || self.prefixes.iter().any(String::is_empty)
    }
}
