//! What the server's catalog says about the watched tables.

pub(crate) mod choice;
pub(crate) mod constraints;
pub(crate) mod fingerprint;
pub(crate) mod installed_name;
pub(crate) mod key;
pub(crate) mod lists;
pub(crate) mod name;
pub(crate) mod obstacles;
pub(crate) mod rights;
pub(crate) mod search_path;
pub(crate) mod table;

use std::hash::{BuildHasher as _, RandomState};

/// Precedes catalog queries. It lasts for one query, because poolers share sessions between clients.
pub(crate) const PREAMBLE: &str =
    "SET LOCAL search_path = pg_catalog; SET LOCAL statement_timeout = 0; SET LOCAL jit = off;";

/// The same settings for prepared statements, where `SET LOCAL` would log a warning. It returns no row.
pub(crate) const PREPARED_PREAMBLE: &str = "SELECT WHERE pg_catalog.concat(
    pg_catalog.set_config('search_path', 'pg_catalog', true), pg_catalog.set_config('statement_timeout', '0', true),
    pg_catalog.set_config('jit', 'off', true)) IS NULL";

/// The start of the names of our publications and slots.
pub(crate) const PREFIX: &str = "kvwatch_";

/// Whether other nodes commit to the server's tables, with logs and transactions of their own.
const IS_DISTRIBUTED: &str =
    "(EXISTS(SELECT FROM pg_extension WHERE extname = 'citus') OR version() LIKE '%-YB-%')";

/// Like `SET LOCAL`, but all names and values count as one statement in `pg_stat_statements`. Neither may have a quote.
pub(crate) fn set_local(name: &str, value: &str) -> String {
    format!("SELECT WHERE pg_catalog.set_config('{name}', '{value}', true) IS NULL;")
}

pub(crate) fn random_name() -> String {
    format!("{PREFIX}{:016x}", RandomState::new().hash_one(()))
}
