//! The flags, lines, files and routes of the command at 6944def. Never change an expectation: a failure is a break
//! for users.

mod flags;
mod lines;
mod protocol;
mod routes;
mod samples;
mod sources;

use crate::http::{Events, send};
use crate::json::Known;
use crate::run::Directory;
use crate::support::Running;
use crate::tail::Tail;

const LINES: Known = &[
    ("put", "type revision key key64 row value value64"),
    ("state", "type revision key key64 row value value64"),
    ("delete", "type revision key key64 row value value64"),
    ("reset", "type reason"),
    ("ready", "type revision"),
    ("start", "type"),
];

const EVENTS: Known = &[
    (
        "hello",
        "version epoch revision heartbeat state lineage keys",
    ),
    ("reset", "reason"),
    ("state", "entries"),
    ("entries[]", "key key64 value value64 revision"),
    ("ready", "revision"),
    ("changes", "revision changes more"),
    ("changes[]", "key key64 value value64 prev prev64"),
    ("lagged", "first last heals"),
    ("progress", "revision"),
    ("end", "reason"),
];

/// Returns a directory with `app.db`, which has no triggers.
fn database() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "CREATE TABLE settings(name TEXT PRIMARY KEY, value); INSERT INTO settings VALUES('port', 80);
         CREATE TABLE users(id INTEGER PRIMARY KEY, name, mail, password);
         INSERT INTO users VALUES(1, 'ada', 'a@x', 'secret')",
    );
    directory
}

/// Returns a directory with `app.db`, whose tables are logged.
fn installed() -> Directory {
    let directory = database();
    directory.run("install app.db --table settings --table users");
    directory
}

fn tail(directory: &Directory, line: &str) -> Tail {
    Tail {
        running: Running::start(&mut directory.command(line)),
        known: LINES,
    }
}

#[track_caller]
fn watch(address: &str, query: &str, headers: &[&str]) -> Events {
    send(address, &format!("GET /v1/watch?{query}"), headers, "").events(EVENTS)
}
