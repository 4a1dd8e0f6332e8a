//! Permanent slots with a state or with old rows.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Database;
use crate::support::directory::Directory;
use crate::support::fixtures::write_refusing_job;
use crate::support::json::parse;
use crate::support::lines::{keys_of, lines_of};

const CHANGES: &[&str] = &["put", "delete", "truncate"];

const BOUNDS: &[&str] = &["reset", "ready"];

const KNOWN: &[&str] = &["put", "delete", "truncate", "reset", "state", "ready"];

/// Returns a database with the sample's tables, and without a slot.
fn with_tables() -> Database {
    let database = Database::new("162b1c42", "index");
    database.load("schema.sql");
    database
}

/// Checks that the next lines are one whole load of these keys.
#[track_caller]
fn assert_loads(database: &Database, expected: &[&str]) {
    let output = database.run("tail", "--once");
    let mut types = types(&output, KNOWN);
    types.dedup_by(|one, other| one == "state" && other == "state");
    assert_eq!(types, ["reset", "state", "ready"], "{output}");
    let mut keys = keys_of(&output, &["state"]);
    keys.sort();
    assert_eq!(keys, expected);
}

/// Positions and times differ on each server. A change gets its transaction's number, and `now` for a recent time.
fn normalized_changes(database: &Database, output: &str) -> Vec<Value> {
    let mut session = database.cluster.session();
    let mut changes = lines_of(output, CHANGES);
    let mut positions = Vec::new();
    for change in &mut changes {
        let position: u64 = change["revision"].as_str().unwrap().parse().unwrap();
        if positions.last() != Some(&position) {
            positions.push(position);
        }
        let number = format!("#{}", positions.len());
        let spelled = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
        change["id"] = json!(change["id"].as_str().unwrap().replace(&spelled, &number));
        change["revision"] = json!(number);

        let time = change["time"].as_str().unwrap();
        let is_recent = format!("SELECT abs(extract(epoch FROM now() - '{time}')) < 3600");
        if time.contains('T') && time.ends_with('Z') && session.run(&is_recent) == "t" {
            change["time"] = json!("now");
        }
    }
    assert!(positions.is_sorted(), "{positions:?}");
    changes
}

fn types(output: &str, wanted: &[&str]) -> Vec<String> {
    let kind = |line: &Value| line["type"].as_str().unwrap().to_owned();
    lines_of(output, wanted).iter().map(kind).collect()
}

/// Stores each row under its key, as an index does.
fn apply(mut index: Value, output: &str) -> Value {
    let rows = index.as_object_mut().unwrap();
    for line in lines_of(output, &["reset", "state", "put", "delete"]) {
        let Some(key) = line["key"].as_str() else {
            rows.clear();
            continue;
        };
        if line["type"] == "delete" {
            rows.remove(key);
        } else {
            rows.insert(key.to_owned(), line["row"].clone());
        }
    }
    index
}

fn check_changes(database: &Database, output: &str, expected: &str) {
    let changes = normalized_changes(database, output);
    let expected_changes = lines_of(expected, CHANGES);
    assert_eq!(changes.len(), expected_changes.len(), "{output}");
    for (mut change, expected) in changes.into_iter().zip(expected_changes) {
        // A line may gain fields, except for the two whose absence has a meaning.
        let fields = change.as_object_mut().unwrap();
        fields.retain(|name, _| {
            expected.get(name).is_some() || name == "prev" || name == "unchanged"
        });
        assert_eq!(change, expected);
    }
    assert_eq!(types(output, BOUNDS), types(expected, BOUNDS));

    // The pages may be cut and ordered differently.
    let loaded = |output| BTreeSet::from_iter(keys_of(output, &["state"]));
    assert_eq!(loaded(output), loaded(expected));
    let states = lines_of(output, &["state"]);
    assert!(
        states.iter().all(|line| line.get("id").is_none()),
        "{output}"
    );
}

fn check_consumer(name: &str) {
    let expected = parse(&Directory::sample("162b1c42", "postgres").read("expected.json"));
    let consumer = &expected["consumers"][name];
    let strings = |field| serde_json::from_value::<Vec<String>>(consumer[field].clone()).unwrap();
    let database = Database::new("162b1c42", consumer["slot"].as_str().unwrap());
    for file in strings("files") {
        database.load(&file);
    }
    let words = strings("words");
    let consume = || database.run(&words[0], &format!("--once {}", words[1..].join(" ")));

    database.run("status", "");
    // This must order no load, because nothing that the record describes has changed.
    database.run("install", "");
    let output = consume();
    let expected_lines = consumer["lines"].as_array().unwrap().iter();
    let expected_lines: Vec<_> = expected_lines.map(Value::to_string).collect();
    check_changes(&database, &output, &expected_lines.join("\n"));
    if let Some(handled) = consumer.get("handled") {
        assert_eq!(apply(handled.clone(), &output), expected["rows"]);
    }

    let repeated = lines_of(&consume(), KNOWN);
    assert!(repeated.is_empty(), "{repeated:?}");
    database.remove_slot();
}

#[test]
fn begins_the_ordered_load() {
    check_consumer("ordered");
}

#[test]
fn resumes_a_load_at_its_stored_request() {
    check_consumer("halfway");
}

#[test]
fn passes_old_rows_and_keyless_tables() {
    check_consumer("prev");
}

#[test]
fn hides_columns_in_old_rows() {
    check_consumer("hidden");
}

#[test]
fn state_and_new_tables_order_whole_loads() {
    let database = with_tables();
    database.run("install", "--state --table docs");
    assert_loads(&database, &["docs/1", "docs/2"]);
    database.run("install", "--state");
    assert_loads(&database, &["docs/1", "docs/2"]);
    database.run("install", "--table notes");
    assert_loads(&database, &["docs/1", "docs/2", "notes/1"]);
}

#[test]
fn status_fails_after_missed_changes() {
    let database = with_tables();
    database.load("audit.sql");
    let status = format!("status {} --slot audit", database.cluster.url_of("app"));
    assert_eq!(database.directory.status(&status), Some(0));
    database.sql("ALTER PUBLICATION slot_audit_kvwatch DROP TABLE notes");
    assert_eq!(database.directory.status(&status), Some(1));
}

#[test]
fn another_role_completes_the_printed_statement() {
    let database = with_tables();
    let cluster = &database.cluster;
    cluster.sql(
        "ALTER ROLE app NOREPLICATION;
         CREATE ROLE reader LOGIN REPLICATION;
         GRANT SELECT ON notes TO reader",
    );
    database.sql(&database.run("install", "--table notes --sql"));
    let slot = format!("{} --slot index", cluster.url_of("reader"));
    // The owner has yet to record that the slot exists, which delays no change.
    let install = format!("install {slot} --table notes");
    assert_eq!(database.directory.status(&install), Some(1));
    database.sql("UPDATE notes SET note = 'second'");
    let output = database.directory.run(&format!("tail {slot} --once"));
    assert_eq!(keys_of(&output, CHANGES), ["notes/1"]);
}

#[test]
fn confirms_a_row_that_was_set_aside() {
    let database = with_tables();
    write_refusing_job(&database.directory);
    database.run("install", "--table prices");
    database.sql("INSERT INTO prices(item) VALUES ('tea'), ('bad'), ('milk')");
    let output = database.run("run", "--once --dead-letters refused.jsonl -- sh job.sh");
    assert_eq!(keys_of(&output, CHANGES), ["prices/tea", "prices/milk"]);
    let letters = database.directory.read("refused.jsonl");
    assert_eq!(keys_of(&letters, CHANGES), ["prices/bad"]);
    let repeated = lines_of(&database.run("tail", "--once"), KNOWN);
    assert!(repeated.is_empty(), "{repeated:?}");
}
