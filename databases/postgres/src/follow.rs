//! The follower, which keeps the rows in memory equal to the tables.

mod apply;
mod blocks;
mod check;
mod decoder;
mod description;
mod enums;
mod fetch;
pub(crate) mod follower;
mod hashes;
mod pace;
mod polling;
pub(crate) mod read;
mod receiver;
mod round;
pub(crate) mod slot;
mod standby;
pub(crate) mod state;
mod streaming;
mod successor;
mod traffic;
mod transaction;
pub(crate) mod visibility;
pub(crate) mod waiting;
pub(crate) mod writers;
