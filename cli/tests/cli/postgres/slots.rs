//! Permanent slots.

use serde_json::{Value, json};

use super::Database;
use crate::support::json::parse;
use crate::support::lines::{row_summaries, runs};

const TYPES: [&str; 4] = ["put", "delete", "truncate", "commit"];

fn with_stored_slot() -> Database {
    let database = Database::new("5e8d4c98", "mail");
    database.load("schema.sql");
    database.load("slot.sql");
    database
}

fn unread(database: &Database) -> Vec<String> {
    let line = format!("tail {} --once", database.slot);
    row_summaries(&database.directory.run(&line))
}

/// Returns the known lines. Positions differ on each server, so they become the numbers of their transactions.
fn numbered(output: &str) -> Vec<Value> {
    let mut lines: Vec<_> = output.lines().map(parse).collect();
    lines.retain(|line| TYPES.contains(&line["type"].as_str().unwrap()));
    let mut positions = Vec::new();
    for line in &mut lines {
        let position: u64 = line["revision"].as_str().unwrap().parse().unwrap();
        if positions.last() != Some(&position) {
            positions.push(position);
        }
        let number = format!("#{}", positions.len());
        if let Some(id) = line["id"].as_str() {
            let spelled = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
            line["id"] = json!(id.replace(&spelled, &number));
        }
        line["revision"] = json!(number);
    }
    assert!(positions.is_sorted(), "{positions:?}");
    lines
}

fn check_consumer(name: &str) {
    let database = with_stored_slot();
    let Database {
        directory,
        url,
        slot,
        ..
    } = &database;
    database.load("changes.sql");
    let expected = parse(&directory.read("expected.json"))[name].take();
    let words: Vec<String> = serde_json::from_value(expected["words"].clone()).unwrap();
    let consume = format!("{name} {slot} --once {}", words[1..].join(" "));

    directory.run(&format!("remove {url}"));
    let lines = numbered(&directory.run(&consume));
    let expected = expected["lines"].as_array().unwrap();
    assert_eq!(lines.len(), expected.len(), "{lines:?}");
    for (mut line, expected) in lines.into_iter().zip(expected) {
        // A line may gain fields, except for the two whose absence has a meaning.
        let fields = line.as_object_mut().unwrap();
        fields.retain(|name, _| {
            expected.get(name).is_some() || name == "partial" || name == "unchanged"
        });
        assert_eq!(&line, expected);
    }

    directory.run(&format!("install {slot} --table outbox"));
    let repeated = numbered(&directory.run(&consume));
    assert!(repeated.is_empty(), "{repeated:?}");
    database.remove_slot();
}

#[test]
fn tail_consumes_the_stored_slot() {
    check_consumer("tail");
}

#[test]
fn run_consumes_the_stored_slot() {
    check_consumer("run");
}

#[test]
fn stored_record_reveals_a_gap_until_install() {
    let database = with_stored_slot();
    let Database {
        cluster,
        directory,
        slot,
        ..
    } = &database;
    cluster.sql(
        "UPDATE pages SET views = 1;
         ALTER PUBLICATION slot_mail_kvwatch DROP TABLE pages;
         DELETE FROM pages;
         ALTER PUBLICATION slot_mail_kvwatch ADD TABLE pages",
    );
    assert_eq!(directory.status(&format!("tail {slot} --once")), Some(1));
    assert_eq!(directory.status(&format!("install {slot}")), Some(1));
    assert_eq!(unread(&database), ["put pages/1"]);
}

#[test]
fn failed_run_confirms_nothing() {
    let database = with_stored_slot();
    let Database {
        cluster,
        directory,
        slot,
        ..
    } = &database;
    cluster.sql("INSERT INTO pages(id) VALUES (2), (3), (4)");
    assert_eq!(
        directory.status(&format!("run {slot} --once -- false")),
        Some(1)
    );
    assert_eq!(
        runs(directory, slot),
        [["put pages/2", "put pages/3", "put pages/4"]]
    );
}

#[test]
fn installs_extends_and_removes_a_slot() {
    const WRITES: &str =
        r#"UPDATE pages SET views = views + 1; UPDATE "Audit" SET amount = amount + 1"#;
    let database = Database::with_settings("5e8d4c98", "mail", "");
    database.load("schema.sql");
    let Database {
        cluster,
        directory,
        url,
        slot,
    } = &database;
    assert_eq!(
        directory.status(&format!("install {slot} --table pages")),
        Some(1)
    );
    assert_eq!(database.objects(), "");
    directory.run(&format!(
        "install {slot} --table pages --allow-unlimited-wal"
    ));
    assert_eq!(database.objects(), "mail\nslot_mail_kvwatch");
    let report = directory.run(&format!("status {url}"));
    assert!(report.contains("mail"), "{report}");
    cluster.sql(WRITES);
    assert_eq!(unread(&database), ["put pages/1"]);

    directory.run(&format!(r#"install {slot} --table "Audit""#));
    cluster.sql(WRITES);
    assert_eq!(unread(&database), ["put pages/1", "put Audit/1"]);

    directory.run(&format!("remove {slot} --table pages"));
    cluster.sql(WRITES);
    assert_eq!(unread(&database), ["put Audit/1"]);
    database.remove_slot();
}
