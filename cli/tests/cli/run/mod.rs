//! `kvwatch run`.

mod batches;
mod commands;
mod dead_letters;
mod incremental;
mod once;
mod probe;
