//! Rules with quotes and other keys, and the JavaScript module, as in `http/check_samples.py` in the archive.

use std::collections::BTreeSet;
use std::io::read_to_string;

use flate2::read::MultiGzDecoder;
use serde_json::json;

use super::RELEASE;
use crate::http::send;
use crate::json::{Known, parse};
use crate::run::{Directory, eventually};
use crate::support::Running;
use crate::users::{login, rows, serve_users, token};

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
];
const MODULE: &str = "GET /v1/kvwatch.js";

fn serve() -> (Directory, Running, String) {
    let directory = Directory::sample(RELEASE, "http");
    directory.sql(&directory.read("schema.sql"));
    let (server, address) = serve_users(&directory, "--rules app.rules --gzip");
    (directory, server, address)
}

#[test]
fn stored_rules_give_each_reader_its_rows() {
    let (_directory, _server, address) = serve();
    let keys = |headers: &[&str]| {
        let response = send(&address, "GET /v1/watch?state=true", headers, "");
        let state = rows(&mut response.events(EVENTS));
        let mut keys = Vec::from_iter(state.as_object().unwrap().keys().cloned());
        keys.sort();
        keys.join(" ")
    };
    assert_eq!(keys(&[]), "projects/2 releases/2,2");
    assert_eq!(
        keys(&[&login(&json!({"sub": "stranger"}))]),
        "projects/2 releases/2,2 reviews/2,2"
    );
    assert_eq!(
        keys(&[&login(&json!({"sub": "ann", "org": "acme"}))]),
        "Vote/ann,x,1 docs/acme,1 feed/a,1 feed/b,4 feed/c,3 feed/d,2 invoices/1,1 \
         projects/1 projects/2 releases/1,1 releases/2,2 reviews/1,1 reviews/2,2"
    );
    assert_eq!(
        keys(&[&login(
            &json!({"sub": "bob", "org": "bolt", "role": "staff"})
        )]),
        "Vote/bob,y,2 docs/bolt,2 feed/e,5 invoices/2,2 projects/2 releases/2,2 reports/1 reviews/2,2"
    );
}

/// The wording may change, so this compares only the tables in each line.
#[test]
fn start_names_tables_of_visitors_and_strangers() {
    const TABLES: &str = "Vote docs feed invoices members projects releases reports reviews";
    let (_directory, server, _) = serve();
    let tables = |line: &str| {
        let words = BTreeSet::from_iter(line.split(|letter: char| !letter.is_alphanumeric()));
        Vec::from_iter(TABLES.split(' ').filter(|table| words.contains(table))).join(" ")
    };
    for expected in ["projects releases", "projects releases reports reviews"] {
        eventually(|| {
            server
                .log()
                .lines()
                .map(tables)
                .find(|named| named == expected)
        });
    }
}

#[test]
fn module_has_an_etag_and_is_compressed() {
    let (directory, _server, address) = serve();
    let response = send(&address, MODULE, &[], "");
    let status = |tag: &str| send(&address, MODULE, &[&format!("If-None-Match: {tag}")], "").status;
    assert_eq!(status(response.header("etag")), 304);
    let module = response.text();
    // Browsers keep the stored tag, and must get a module that differs.
    if module != directory.read("kvwatch.js") {
        assert_eq!(status(directory.read("etag.txt").trim()), 200);
    }
    let compressed = send(&address, MODULE, &["Accept-Encoding: gzip"], "").into_body();
    assert_eq!(
        read_to_string(MultiGzDecoder::new(compressed)).unwrap(),
        module
    );
}

#[test]
fn both_modules_switch_tokens_at_select() {
    let (directory, _server, address) = serve();
    directory.write("stored.mjs", &directory.read("kvwatch.js"));
    directory.write("served.mjs", &send(&address, MODULE, &[], "").text());
    for module in ["./stored.mjs", "./served.mjs"] {
        let Some(mut node) = directory.node() else {
            return;
        };
        node.args(["follow.mjs", module, &format!("http://{address}")]);
        node.args(["acme", "bolt"].map(|org| token(&json!({"sub": "ann", "org": org}))));
        assert_eq!(
            parse(&Running::start(&mut node).prints("")),
            json!([
                ["projects/2"],
                ["docs/acme,1", "feed/c,3", "feed/d,2"],
                ["docs/bolt,2"]
            ]),
            "{module}"
        );
    }
}
