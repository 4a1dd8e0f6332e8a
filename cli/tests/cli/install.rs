//! `install`, `status` and `remove` on a SQLite file.

use serde_json::json;

use crate::support::fixtures::{installed_settings, installed_todos, orders, settings};
use crate::support::lines::{follow_exactly, lines_of};

#[track_caller]
fn has_lines(out: &str, expected: &[&str]) {
    for line in expected {
        assert!(out.contains(line), "{line:?} is missing:\n{out}");
    }
}

#[test]
fn installs_reports_and_removes_triggers() {
    let directory = installed_settings();
    let status = || directory.run("status app.db");
    let settings = "settings: logged, with all columns";
    has_lines(
        &status(),
        &[
            "app.db: installed",
            settings,
            "users: logged, with all columns",
        ],
    );

    directory.run("remove app.db --table users");
    has_lines(&status(), &[settings, "users: not logged"]);

    directory.run("remove app.db");
    has_lines(
        &status(),
        &["app.db: not installed", "settings: not logged"],
    );
    assert_eq!(directory.traces(), [""; 0]);

    directory.run("install app.db --table settings --table users");
    directory.run("remove app.db --table settings --table users");
    assert_eq!(directory.traces(), [""; 0]);
}

#[test]
fn install_without_tables_repairs_triggers() {
    let directory = installed_settings();
    directory.sql("DROP TABLE users; CREATE TABLE users(id INTEGER PRIMARY KEY)");
    has_lines(
        &directory.run("status app.db"),
        &["users: its triggers are missing"],
    );
    directory.run("install app.db");
    has_lines(&directory.run("status app.db"), &["users: logged"]);
}

#[test]
fn columns_keep_secrets_out() {
    for columns in ["--columns name,mail", "--columns name --columns=mail"] {
        let directory = settings();
        directory.run(&format!("install app.db --table users {columns}"));
        follow_exactly(&directory, "tail app.db --state").prints(
            r#"{"type":"reset","reason":"*"}
               {"type":"state","revision":"0","key":"users/1","row":{"id":1,"name":"ada","mail":"a@x"}}
               {"type":"ready","revision":"0"}"#,
        );
    }
}

#[test]
fn install_takes_columns_with_their_table() {
    const TAIL: &str = "tail app.db --table orders --position at.json --once";
    let directory = orders();
    directory.run("install app.db --table orders --columns orders=id,item");
    directory.run(TAIL);
    directory.sql("UPDATE orders SET item = 'milk'");
    let puts = lines_of(&directory.run(TAIL), &["put"]);
    assert_eq!(puts[0]["row"], json!({"id": 1, "item": "milk"}));
}

#[test]
fn install_accepts_limits_of_the_log() {
    let directory = installed_todos();
    for flags in [
        "--keep-changes 500 --keep-size 2MiB --keep-age 7d",
        "--keep-changes unlimited --keep-size unlimited --keep-age unlimited",
    ] {
        assert_eq!(
            directory.status(&format!("install app.db {flags}")),
            Some(0)
        );
    }
}
