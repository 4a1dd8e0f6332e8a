//! The optional fields of a slot's record, as version 0.1.0 stores them.

use std::fs;
use std::path::Path;

use super::Database;

fn open_sample(name: &str) -> Database {
    let database = Database::new("9cf17826", "index");
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/formats/samples");
    database.sql(&fs::read_to_string(samples.join("0.1.0").join(name)).unwrap());
    database
}

/// Returns the exit status and the messages.
fn attempt(database: &Database, subcommand: &str, arguments: &str) -> (Option<i32>, String) {
    database.wait_until_idle();
    let line = format!("{subcommand} {} {arguments}", database.slot);
    let done = database.directory.command(&line).output().unwrap();
    (done.status.code(), String::from_utf8(done.stderr).unwrap())
}

#[test]
fn former_name_keeps_columns_hidden() {
    let (status, messages) = attempt(
        &open_sample("slot.sql"),
        "tail",
        "--once --columns users=name",
    );
    assert_eq!(status, Some(1), "{messages}");
    assert!(messages.contains("was installed as users"), "{messages}");
}

#[test]
fn only_a_shown_column_needs_a_load() {
    let database = open_sample("slot-shown.sql");
    database.sql("ALTER TABLE users DROP hash; ALTER TABLE users ADD token text DEFAULT 'x'");
    let (status, messages) = attempt(&database, "status", "");
    assert_eq!(status, Some(1), "{messages}");
    assert!(messages.contains("column \"lang\""), "{messages}");
    assert_eq!(messages.matches("--load").count(), 1, "{messages}");
}

#[test]
fn install_reports_a_lost_slot() {
    let database = open_sample("slot.sql");
    database.sql("SELECT pg_drop_replication_slot('index')");
    let (_, messages) = attempt(&database, "install", "");
    assert!(messages.contains("it was gone"), "{messages}");
}
