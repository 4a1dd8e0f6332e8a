//! `migrate` on a SQLite file.

use serde_json::json;

use crate::support::directory::KVWATCH;
use crate::support::fixtures::installed_users;
use crate::support::lines::listings;
use crate::support::process::{Running, eventually};

const TRIGGERS: &str =
    "SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'users'";

#[test]
fn migrate_removes_and_restores_the_triggers() {
    let directory = installed_users();
    let unread = || listings(&directory.run("tail app.db --position at.json --once"));
    unread();
    // The test migrates while the script waits.
    directory.write(
        "script",
        "echo started; while test -e script; do sleep 0.1; done",
    );
    let mut migrate = Running::start(&mut directory.command("migrate app.db -- sh script"));
    migrate.prints("started");
    assert!(directory.query(TRIGGERS).is_empty());
    directory.sql("ALTER TABLE users DROP COLUMN hash");
    std::fs::remove_file(directory.path("script")).unwrap();
    assert!(eventually(|| migrate.process.try_wait().unwrap()).success());

    directory.sql("UPDATE users SET name = 'Anne'");
    let put = json!(["put", "users/7", {"id": 7, "name": "Anne"}]);
    assert_eq!(unread(), [json!(["reset", null, null]), put]);
    assert!(
        directory
            .run("status app.db --table users")
            .contains("users: logged")
    );
}

#[test]
fn migration_reads_rows_and_sets_the_status() {
    let directory = installed_users();
    directory.write(
        "script",
        r#"test -n "$KVWATCH_MIGRATING" && "$1" tail app.db --table users --once && exit 7"#,
    );
    let mut migrate = Running::start(
        directory
            .command("migrate app.db -- sh script")
            .arg(KVWATCH),
    );
    migrate.prints("users/7");
    assert_eq!(
        eventually(|| migrate.process.try_wait().unwrap()).code(),
        Some(7)
    );
    assert!(!directory.query(TRIGGERS).is_empty());
}
