//! The migration of files of format 2.

use kvwatch::{Builder, WatchOptions};
use kvwatch_sqlite::Error;

use super::*;

const FORMAT: &str = "SELECT value FROM kvwatch_state WHERE name = 'format'";

/// Runs a migration that no follower sees.
fn released(migration: &str) -> Database {
    let database = Database::new(include_str!("format2.sql"));
    database.connect().execute_batch(migration).unwrap();
    database
}

/// Starts a follower, and receives the changes in the log.
fn catch_up(database: &Database) -> (Watcher, Driver) {
    let (hub, driver) = database.watch(&[]);
    let options = WatchOptions::new().start_revision(1);
    let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
    for wanted in [(1, "users/1"), (3, "users/1"), (3, "users/2")] {
        let event = watcher.recv_timeout(HANG).unwrap();
        assert_eq!((event.revision(), &*event.key().to_string()), wanted);
    }
    (watcher, driver)
}

fn next_value(database: &Database, watcher: &mut Watcher) -> String {
    let insert = "INSERT INTO users VALUES(7, 'bob', 'hush')";
    database.connect().execute_batch(insert).unwrap();
    watcher
        .recv_timeout(HANG)
        .unwrap()
        .value()
        .unwrap()
        .to_string()
}

#[test]
fn keeps_the_log_and_the_choice() {
    for harmless in [
        "",
        "CREATE TABLE other(a); CREATE INDEX plain ON users(name)",
    ] {
        let database = released(harmless);
        let (mut watcher, _driver) = catch_up(&database);
        assert_eq!(number(&database.connect(), FORMAT), 3);
        assert_eq!(
            next_value(&database, &mut watcher),
            r#"{"id":7,"name":"bob"}"#
        );
    }
}

#[test]
fn reports_what_the_old_triggers_may_have_missed() {
    for migration in [
        "CREATE UNIQUE INDEX later ON users(pw)",
        "CREATE UNIQUE INDEX undone ON users(pw); DROP INDEX undone",
        "CREATE TRIGGER later AFTER INSERT ON users BEGIN SELECT 1; END",
        "DROP TRIGGER kvwatch_rekey_users",
    ] {
        assert_lag(&mut catch_up(&released(migration)).0);
    }
}

#[test]
fn follows_renames_in_the_old_triggers() {
    let database =
        released("ALTER TABLE users RENAME name TO nick; ALTER TABLE users RENAME pw TO name");
    let (hub, _driver) = database.watch(&[]);
    let mut watcher = hub.watch(Selector::all()).unwrap();
    assert_eq!(
        next_value(&database, &mut watcher),
        r#"{"id":7,"nick":"bob"}"#
    );
}

#[test]
fn a_failed_migration_leaves_format_2() {
    let database = released("");
    let writer = database.connect();
    let schema =
        || for_each_own(&writer, "trigger", "sql") + &for_each_own(&writer, "table", "sql");
    let before = schema();
    // The engine is refused after every trigger was replaced.
    let refused = database.open().engine(Builder::new().queue_capacity(0));
    assert!(matches!(refused.spawn(), Err(Error::Build(_))));
    assert_eq!((number(&writer, FORMAT), schema()), (2, before));
    let (mut watcher, _driver) = catch_up(&database);
    assert!(next_value(&database, &mut watcher).contains("bob"));
}

#[test]
fn waits_for_followers_of_format_2_to_stop() {
    let database = released("");
    let follower = std::fs::File::create(database.path.with_extension("db-kvwatch")).unwrap();
    follower.lock_shared().unwrap();
    assert!(matches!(database.open().spawn(), Err(Error::InUse)));
}
