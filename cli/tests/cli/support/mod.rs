//! Helpers that run the command, and read its lines and responses.

#[path = "../../../../tests/formats/archive.rs"]
mod archive;
#[path = "../../../../databases/postgres/tests/cluster.rs"]
pub(crate) mod cluster;
pub(crate) mod directory;
pub(crate) mod etcd;
pub(crate) mod fixtures;
pub(crate) mod http;
pub(crate) mod json;
pub(crate) mod jwt;
pub(crate) mod lines;
pub(crate) mod node;
pub(crate) mod process;
pub(crate) mod users;
