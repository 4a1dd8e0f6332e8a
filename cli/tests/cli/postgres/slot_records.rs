//! The fields of a slot's record, as version 0.1.0 stores them.

use std::fs;
use std::path::Path;

use super::Database;
use crate::support::json::parse;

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

fn version(database: &Database) -> u64 {
    let comment = "SELECT obj_description(oid, 'pg_publication') FROM pg_publication";
    parse(&database.cluster.sql(comment))["version"]
        .as_u64()
        .unwrap()
}

#[test]
fn only_install_raises_the_version() {
    let database = open_sample("slot-shown.sql");
    database.sql("ALTER TABLE notes ADD later text");
    attempt(&database, "tail", "--once --columns users=name");
    database.run("remove", "--table users");
    assert_eq!(version(&database), 2);
    database.run("install", "");
    assert_eq!(version(&database), 4);
}

#[test]
fn wrong_copy_stays_wrong() {
    let database = open_sample("slot-shown.sql");
    database.sql("UPDATE docs SET lang = NULL");
    for flags in ["", "--columns docs=id"] {
        database.run("install", flags);
        let (status, messages) = attempt(&database, "status", "");
        assert_eq!(status, Some(1), "{messages}");
    }
    database.run("install", "--load docs");
    database.run("status", "");
}

#[test]
fn only_the_first_list_needs_no_load() {
    const CHOICE: &str = "--columns users=name --columns users_old=name";
    let database = open_sample("slot.sql");
    database.sql("ALTER TABLE users ADD token text DEFAULT 'x'; INSERT INTO users VALUES (1)");
    database.run("install", "--load docs");
    let (status, messages) = attempt(&database, "tail", &format!("--once {CHOICE}"));
    assert_eq!(status, Some(1), "{messages}");
    assert!(
        messages.contains("--columns public.users_old=id,name`"),
        "{messages}"
    );

    database.run("install", "");
    database.run("install", CHOICE);
    let lines = database.run("tail", &format!("--once {CHOICE}"));
    // The table has only its insert, and no line of a load.
    assert_eq!(lines.matches("users").count(), 1, "{lines}");
    database.run("install", "--columns users=id");
    assert_eq!(attempt(&database, "status", "").0, Some(1));
}

#[test]
fn first_list_with_a_later_column_needs_a_load() {
    let database = open_sample("slot.sql");
    database.run("install", "--load docs");
    database.sql("ALTER TABLE users ADD lang text");
    database.run("install", "");
    // A consumer that cannot write the record may have hidden these values.
    database.sql("UPDATE users SET lang = 'en'");
    database.run("install", "--columns users=name,lang");
    let (status, messages) = attempt(&database, "status", "");
    assert_eq!(status, Some(1), "{messages}");
    assert!(messages.contains("--load public.users`"), "{messages}");
}

#[test]
fn unrecorded_column_needs_a_load_only_if_listed() {
    let database = open_sample("slot-shown.sql");
    database.sql("ALTER TABLE notes ADD lang text; UPDATE notes SET lang = 'en'");
    database.run("install", "--load docs");
    database.run("status", "");
    database.run("install", "--columns notes=body,lang");
    let (status, messages) = attempt(&database, "status", "");
    assert_eq!(status, Some(1), "{messages}");
    assert!(messages.contains("--load public.notes`"), "{messages}");
}

#[test]
fn wider_consumer_stops_until_its_load() {
    let database = open_sample("slot-shown.sql");
    database.run("install", "--load docs");
    let (status, messages) = attempt(&database, "tail", "--once");
    assert_eq!(status, Some(1), "{messages}");
    let remedy = "--columns 'public.users=*' --load public.users`";
    assert!(messages.contains(remedy), "{messages}");

    database.run("tail", "--once --columns users=name");
    database.run("install", "--columns users=* --load users");
    database.run("tail", "--once");
}

#[test]
fn fingerprints_match_until_a_migration() {
    let database = open_sample("slot-fingerprints.sql");
    let needed_loads = || attempt(&database, "status", "").1.matches("--load").count();
    database.sql(
        "ALTER TABLE users ADD token text DEFAULT 'x'; ALTER TABLE docs ALTER title TYPE text",
    );
    // The list of `notes` has changed.
    assert_eq!(needed_loads(), 1);
    let (_, messages) = attempt(&database, "tail", "--once --columns notes=id");
    assert!(
        messages.contains("would show column \"hash\""),
        "{messages}"
    );

    database.sql("TRUNCATE rest");
    assert_eq!(needed_loads(), 2);
    database.sql("ALTER TABLE users ALTER name TYPE text USING upper(name)");
    assert_eq!(needed_loads(), 3);
}
