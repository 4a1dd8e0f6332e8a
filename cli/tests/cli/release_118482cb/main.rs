//! What the command gained at 118482cb. Never change an expectation: a failure is a break for users.

mod digests;
mod filters;
mod incremental;
mod javascript;
mod once;
mod postgres;
mod protocol;
mod rules;
mod samples;

use serde_json::{Value, json};

use crate::http::{Response, send};
use crate::json::{Known, keep_known, parse};
use crate::jwt::{now, sign};
use crate::run::Directory;
use crate::support::Running;
use crate::tail::Tail;

const RELEASE: &str = "118482cb";
const SECRET: &str = "6f1d0c9a4be27835d1a0f6c3e98b5247a3c5e7019bdf2468ace013579bdf8642";

const LINES: Known = &[
    ("put", "type key row"),
    ("delete", "type key"),
    ("state", "type key row"),
    ("reset", "type"),
    ("ready", "type"),
];

/// Returns a directory with `app.db`, which has no triggers.
fn database() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id INTEGER, title TEXT);
         INSERT INTO todos VALUES(1, 7, 'tea'), (2, 7, NULL), (3, 8, 'a,b');
         CREATE TABLE notes(id INTEGER PRIMARY KEY, user_id INTEGER); INSERT INTO notes VALUES(1, 7), (2, 8)",
    );
    directory
}

fn follow(directory: &Directory, line: &str) -> Tail {
    Tail {
        running: Running::start(&mut directory.command(line)),
        known: LINES,
    }
}

/// Returns the known lines of an output.
fn lines(output: &str) -> Vec<Value> {
    let lines = output.lines().filter(|line| !line.is_empty()).map(parse);
    lines
        .filter_map(|line| keep_known(LINES, line["type"].as_str().unwrap(), line.clone()))
        .collect()
}

/// Returns the type and the key of each known line, such as `put todos/1`.
fn summaries(output: &str) -> Vec<String> {
    let summary = |line: &Value| {
        let words = [&line["type"], &line["key"]].into_iter();
        words
            .filter_map(Value::as_str)
            .collect::<Vec<_>>()
            .join(" ")
    };
    lines(output).iter().map(summary).collect()
}

/// Returns sorted summaries, because the order within a difference may change.
fn difference(output: &str) -> Vec<String> {
    let mut summaries = summaries(output);
    summaries.sort();
    summaries
}

/// Serves `app.db` to users with a [`token`].
fn serve_users(directory: &Directory, flags: &str) -> (Running, String) {
    directory.write("secret", SECRET);
    directory.serve(&format!(
        "serve app.db {flags} --jwt-key-file secret --jwt-audience shop"
    ))
}

fn token(claims: &Value) -> String {
    let mut claims = claims.clone();
    claims["aud"] = json!("shop");
    claims["exp"] = json!(now() + 900);
    sign(&claims, SECRET)
}

/// Requests a user's state. `query` has further parameters, each after an `&`.
fn watch(address: &str, claims: &Value, query: &str) -> Response {
    let login = format!("Authorization: Bearer {}", token(claims));
    send(
        address,
        &format!("GET /v1/watch?state=true{query}"),
        &[&login],
        "",
    )
}
