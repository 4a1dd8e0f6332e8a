//! The `kvwatch` command of today, used as scripts and clients used each release.
//!
//! This test belongs to the package `kvwatch-cli`, so that cargo builds the program for it. The expectations are in
//! the directories of the releases. The modules here only run the command, and drop what a later release may add.

#[path = "../../../databases/postgres/tests/cluster.rs"]
mod cluster;
mod etcd;
mod http;
mod json;
mod jwt;
mod node;
mod run;
#[path = "../tests/support.rs"]
mod support;
mod tail;
mod users;

#[path = "../118482cb/command/main.rs"]
mod release_118482cb;
#[path = "../162b1c42/command/main.rs"]
mod release_162b1c42;
#[path = "../49348804/command/main.rs"]
mod release_49348804;
#[path = "../5e8d4c98/command/main.rs"]
mod release_5e8d4c98;
#[path = "../6944def/command/main.rs"]
mod release_6944def;
#[path = "../6f0d603b/command/main.rs"]
mod release_6f0d603b;
#[path = "../9cf17826/command/main.rs"]
mod release_9cf17826;
#[path = "../a40403bd/command/main.rs"]
mod release_a40403bd;
