//! Subcommands, flags and exit statuses.

use super::{database, installed, tail};
use crate::run::Directory;

#[track_caller]
fn has_lines(out: &str, expected: &[&str]) {
    for line in expected {
        assert!(out.contains(line), "{line:?} is missing:\n{out}");
    }
}

#[test]
fn prints_help_and_version() {
    let directory = Directory::new();
    for flag in ["--version", "-V"] {
        assert!(directory.run(flag).starts_with("kvwatch "));
    }
    for command in ["tail", "serve", "install", "status", "remove"] {
        for line in [
            format!("{command} --help"),
            format!("{command} -h"),
            format!("help {command}"),
        ] {
            has_lines(&directory.run(&line), &[&format!("kvwatch {command}")]);
        }
    }
}

/// The port may be in use, so the help has to prove it.
#[test]
fn listens_on_loopback_8080_by_default() {
    has_lines(
        &Directory::new().run("serve --help"),
        &["[default: 127.0.0.1:8080]"],
    );
}

#[test]
fn installs_reports_and_removes_triggers() {
    let directory = installed();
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
    let directory = installed();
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
        let directory = database();
        directory.run(&format!("install app.db --table users {columns}"));
        tail(&directory, "tail app.db --state").prints(
            r#"{"type":"reset","reason":"*"}
               {"type":"state","revision":"0","key":"users/1","row":{"id":1,"name":"ada","mail":"a@x"}}
               {"type":"ready","revision":"0"}"#,
        );
    }
}

#[test]
fn tables_and_prefixes_form_a_union() {
    let directory = installed();
    let keys = |flags: &str| {
        let mut tail = tail(&directory, &format!("tail app.db --state {flags}"));
        let lines = std::iter::repeat_with(|| tail.line());
        let lines = lines.take_while(|line| line["type"] != "ready");
        let keys = lines.filter_map(|line| line["key"].as_str().map(str::to_owned));
        keys.collect::<Vec<_>>().join(" ")
    };
    directory.sql("INSERT INTO settings VALUES('host', 1), ('mode', 1)");
    let all = "settings/host settings/mode settings/port users/1";
    assert_eq!(keys(""), all);
    assert_eq!(keys("--table settings --table users"), all);
    assert_eq!(keys("--table users"), "users/1");
    assert_eq!(
        keys("--prefix settings/h --prefix settings/p --table users"),
        "settings/host settings/port users/1"
    );
}

#[test]
fn exit_statuses_tell_failure_from_misuse() {
    let directory = database();
    for line in [
        "tail missing.db --table settings",
        "tail app.db --table missing",
        "serve missing.db --table settings --listen 127.0.0.1:0",
        "serve app.db --listen 127.0.0.1:0",
        "serve app.db --table settings --listen 0.0.0.0:0",
        "install app.db --table missing",
        "status missing.db",
        "remove missing.db",
    ] {
        assert_eq!(directory.status(line), Some(1), "{line}");
    }
    assert_eq!(directory.status("tail app.db --no-such-flag"), Some(2));
}
