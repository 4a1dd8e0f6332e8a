//! The writes that keep the triggers in line with the tables and with this release.

mod added;
pub(crate) mod check;
pub(crate) mod install;
pub(crate) mod migrate;
pub(crate) mod objects;
pub(crate) mod repair;
mod types;
