//! The `kvwatch` command, as scripts and clients use it.
//!
//! Some tests open the data of an earlier release, which is in `tests/formats/samples/` of the repository.
//! `make test` skips the tests whose path contains `postgres::`, because they need a server.

mod install;
mod migrate;
mod postgres;
mod remote;
mod run;
mod selection;
mod serve;
mod stored_sqlite;
mod support;
mod tail;
mod usage;
