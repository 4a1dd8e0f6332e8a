//! The databases, as the commands that follow, install and migrate them see them.

pub(crate) mod migrating;
pub(crate) mod postgres;
pub(crate) mod sqlite;
