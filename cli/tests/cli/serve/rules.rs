//! Files of rules. The stored files are checked as by `check_samples.py` in their archives.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::visitors::{STATE, get};
use crate::support::directory::Directory;
use crate::support::fixtures::sample_with_schema;
use crate::support::http::{Events, send};
use crate::support::json::{Known, parse};
use crate::support::process::{Running, eventually};
use crate::support::users::{login, rows, serve_users, watch};

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("changes", "changes more"),
    ("changes[]", "key value"),
    ("reset", ""),
    ("end", "reason"),
];

/// The releases whose files introduce parents and roles, sets, and `public` rules.
const PARENTS: &str = "118482cb";
const SETS: &str = "5e8d4c98";
const PUBLIC: &str = "162b1c42";

fn samples() -> [Directory; 3] {
    [PARENTS, SETS, PUBLIC].map(edited_sample)
}

/// Returns stored rules after their upgrade step, which repeats the last edit of each refusal until the rules start.
pub(super) fn edited_sample(release: &str) -> Directory {
    let directory = sample_with_schema(release, "rules");
    // Aliases, parts of keys and children are each refused in a run of their own.
    for edits in 0..=3 {
        let mut explain = directory.command("serve app.db --rules app.rules --explain visitor");
        let explained = explain.output().unwrap();
        if edits > 0 && explained.status.success() {
            return directory;
        }
        assert_eq!(explained.status.code(), Some(1));
        apply_last_edits(&directory, &String::from_utf8(explained.stderr).unwrap());
    }
    panic!("the rules of {release} are still refused");
}

fn apply_last_edits(directory: &Directory, refusals: &str) {
    let mut lines = Vec::from_iter(directory.read("app.rules").lines().map(str::to_owned));
    for message in refusals.split("kvwatch: ") {
        let Some((_, last_edit)) = message.rsplit_once("  Remove:\n") else {
            continue;
        };
        let (removed, added) = last_edit.split_once("  Add:\n").unwrap();
        for line in removed.lines() {
            let number: usize = line.split(':').nth(1).unwrap().parse().unwrap();
            lines[number - 1].clear();
        }
        lines.extend(added.lines().map(|line| line.trim().to_owned()));
    }
    directory.write("app.rules", &lines.join("\n"));
}

/// Reads a transaction, and returns its sorted changes, such as `put todos/1`.
fn transaction(events: &mut Events) -> Vec<String> {
    let mut changes = Vec::new();
    loop {
        let (name, _, data) = events.event("changes");
        for change in data["changes"].as_array().expect(&name) {
            let kind = if change["value"].is_null() {
                "delete"
            } else {
                "put"
            };
            changes.push(format!("{kind} {}", change["key"].as_str().unwrap()));
        }
        if data["more"] != true {
            changes.sort();
            return changes;
        }
    }
}

/// Compares the rows of each user, or the status of the refusal, with `expected.json`.
fn check_users(directory: &Directory, flags: &str) {
    let expected = parse(&directory.read("expected.json"));
    let (_server, address) = serve_users(directory, flags);
    // The file is a list of users, unless the sample has `public` rules.
    let users = expected.get("users").unwrap_or(&expected);
    for user in users.as_array().unwrap() {
        let response = get(&address, STATE, &user["claims"]);
        let gets = match response.status {
            200 => rows(&mut response.events(EVENTS)),
            status => json!(status),
        };
        assert_eq!(gets, user["gets"], "{}", user["claims"]);
    }
    if expected.is_object() {
        check_private_names(&address, &expected["private names"]);
        for refused in expected["refused requests"].as_array().unwrap() {
            let path = refused["path"].as_str().unwrap();
            let response = get(&address, path, &refused["claims"]);
            assert_eq!(refused["status"], response.status, "{refused}");
        }
    }
}

/// Checks all text up to the end of a visitor's state, also the events and fields that other tests ignore.
fn check_private_names(address: &str, names: &Value) {
    let text = get(address, STATE, &Value::Null).text_through("ready");
    for word in text.split(|character: char| !character.is_alphanumeric() && character != '_') {
        assert!(
            !names.as_array().unwrap().contains(&json!(word)),
            "{word}: {text}"
        );
    }
}

#[test]
fn stored_files_grant_rows_without_triggers() {
    for directory in samples() {
        check_users(&directory, "--rules app.rules");
    }
}

#[test]
fn stored_files_grant_rows_with_triggers() {
    for directory in samples() {
        let tables =
            directory.query("SELECT '--table ' || name FROM sqlite_master WHERE type = 'table'");
        directory.run(&format!("install app.db {}", tables.join(" ")));
        check_users(&directory, "--rules app.rules");
    }
}

#[test]
fn reads_reversed_lines_in_utf16() {
    for directory in samples() {
        let rules = directory.read("app.rules");
        let reversed: Vec<_> = rules.lines().rev().collect();
        directory.write_utf16("app.rules", &reversed.join("\n"));
        check_users(&directory, "--rules app.rules");
    }

    // The last line of a file may have no end.
    let directory = edited_sample(PARENTS);
    let rules = directory.read("app.rules");
    let reversed: Vec<_> = rules.lines().rev().collect();
    let text = format!("\u{feff}{}", reversed.join("\r\n"));
    let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.path("app.rules"), bytes).unwrap();
    check_users(&directory, "--rules app.rules");
}

#[test]
fn combines_several_files_and_flags() {
    let directory = edited_sample(PARENTS);
    let mut rules = directory.read("app.rules");
    let moved = [
        "require token.aal=aal2",
        "key messages=",
        "grant messages.sender=token.sub",
    ];
    for line in moved {
        rules = rules.replace(line, "");
    }
    let (first, second) = rules.split_at(rules.find("# Parents").unwrap());
    directory.write("first", first);
    directory.write("second", second);
    check_users(
        &directory,
        &format!("--rules first --rules second --{}", moved.join(" --")),
    );
}

#[test]
fn children_follow_their_parent_in_one_transaction() {
    let directory = edited_sample(PARENTS);
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let mut events = watch(&address, &json!({"sub": "cy", "aal": "aal2"}), "").events(EVENTS);
    rows(&mut events);
    directory.sql("UPDATE issues SET published_at = '2026' WHERE id = 4");
    assert_eq!(
        transaction(&mut events),
        ["put comments/4,14", "put files/2", "put issues/3,4"]
    );
    directory.sql("UPDATE issues SET reader_ids = '[]' WHERE id = 5");
    assert_eq!(
        transaction(&mut events),
        ["delete comments/5,15", "delete issues/3,5"]
    );
}

#[test]
fn lost_role_ends_the_stream_before_changes() {
    let directory = edited_sample(PARENTS);
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let claims = json!({"sub": "dee", "aal": "aal2"});
    let mut events = watch(&address, &claims, "").events(EVENTS);
    assert!(rows(&mut events).get("issues/1,1").is_some());
    directory.sql("BEGIN; UPDATE issues SET title = 'secret'; DELETE FROM admins; COMMIT");
    assert_eq!(events.event("end").2, json!({"reason": "expired"}));
    let mut events = watch(&address, &claims, "&_sync=true").events(EVENTS);
    assert_eq!(rows(&mut events).get("issues/1,1"), None);
}

#[test]
fn takes_sets_as_flags() {
    let directory = edited_sample(SETS);
    let rules = directory.read("app.rules");
    let (sets, others): (Vec<_>, Vec<_>) = rules.lines().partition(|line| line.starts_with("set "));
    directory.write("app.rules", &others.join("\n"));
    check_users(
        &directory,
        &format!("--rules app.rules --{}", sets.join(" --")),
    );
}

#[test]
fn children_follow_a_set_that_stays_hidden() {
    let directory = edited_sample(SETS);
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let mut events = watch(&address, &json!({"sub": "ann"}), "").events(EVENTS);
    rows(&mut events);
    directory.sql("UPDATE projects SET sharing = 'public' WHERE tenant = 'north' AND id = 1");
    let row = r#"{"id":3,"tenant":"north","project":1,"reviewer":"ann","state":"asked"}"#;
    assert_eq!(
        events.event("changes").2,
        json!({"changes": [{"key": "reviews/ann,1,3", "value": row}]})
    );
}

#[test]
fn types_name_only_served_tables() {
    let directory = edited_sample(SETS);
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let response = watch(&address, &json!({"sub": "ann"}), "&_types=");
    let (_, _, hello) = response.events(&[("hello", "types")]).event("hello");
    let tables = hello["types"]["tables"].as_object().unwrap();
    assert!(tables.contains_key("boards"), "{hello}");
    for hidden in ["me", "mine", "members", "admin", "admins", "open"] {
        assert!(!tables.contains_key(hidden), "{hello}");
    }
}

/// Serves rules with quotes and with keys of their own.
fn serve() -> (Directory, Running, String) {
    let directory = sample_with_schema("9cf17826", "http");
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
