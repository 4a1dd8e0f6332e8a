//! `kvwatch serve`.

mod barrier;
mod digests;
mod grants;
mod javascript;
mod probes;
mod protocol;
mod routes;
mod rules;
mod tokens;
mod visitors;
mod windows;
