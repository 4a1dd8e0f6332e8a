//! The `kvwatch` command of today, used as scripts and clients used each release.
//!
//! The expectations are in
//! the directories of the releases. The modules here only run the command, and drop what a later release may add.

#[path = "../../../tests/formats/archive.rs"]
mod archive;
#[path = "../../../databases/postgres/tests/cluster.rs"]
mod cluster;
mod etcd;
mod http;
mod json;
mod jwt;
mod node;
mod run;
mod support;
mod tail;
mod users;

#[path = "release_118482cb/main.rs"]
mod release_118482cb;
#[path = "release_162b1c42/main.rs"]
mod release_162b1c42;
#[path = "release_49348804/main.rs"]
mod release_49348804;
#[path = "release_5e8d4c98/main.rs"]
mod release_5e8d4c98;
#[path = "release_6944def/main.rs"]
mod release_6944def;
#[path = "release_6f0d603b/main.rs"]
mod release_6f0d603b;
#[path = "release_9cf17826/main.rs"]
mod release_9cf17826;
#[path = "release_a40403bd/main.rs"]
mod release_a40403bd;
