//! The output of `tail` on a SQLite file, and its position.

use std::process::Stdio;

use crate::support::directory::KVWATCH;
use crate::support::fixtures::{installed_settings, installed_todos, settings};
use crate::support::lines::{START, follow_exactly, lines};
use crate::support::process::{Running, eventually, stop};

const STATE: &str = r#"
    {"type":"reset","reason":"*"}
    {"type":"state","revision":"0","key":"settings/port","row":{"name":"port","value":80}}
    {"type":"ready","revision":"0"}"#;

#[test]
fn prints_state_and_then_transactions() {
    let directory = installed_settings();
    let mut tail = follow_exactly(&directory, "tail app.db --table settings --state");
    tail.prints(STATE);
    directory.sql("BEGIN; INSERT INTO settings VALUES('a,b', x'00ff'); DELETE FROM settings WHERE name = 'port'; COMMIT");
    tail.prints(
        r#"{"type":"put","revision":"2","key":"settings/a%2Cb","row":{"name":"a,b","value":{"blob":"AP8="}}}
           {"type":"delete","revision":"2","key":"settings/port"}"#,
    );
    assert_eq!(stop(&mut tail.running, "INT"), Some(0));
}

#[test]
fn follows_without_triggers_and_adds_nothing() {
    let directory = settings();
    let mut tail = follow_exactly(&directory, "tail app.db --table settings --state");
    tail.prints(STATE);
    directory.sql("UPDATE settings SET value = 81");
    tail.prints(
        r#"{"type":"put","revision":"1","key":"settings/port","row":{"name":"port","value":81}}"#,
    );
    assert_eq!(directory.traces(), [""; 0]);
}

#[test]
fn resumes_from_its_position() {
    let directory = installed_settings();
    let line = "tail app.db --table settings --position at.json";
    let mut first = follow_exactly(&directory, line);
    first.prints(START);
    eventually(|| directory.path("at.json").exists().then_some(()));
    directory.sql("UPDATE settings SET value = 81");
    first.prints(
        r#"{"type":"put","revision":"1","key":"settings/port","row":{"name":"port","value":81}}"#,
    );
    assert_eq!(stop(&mut first.running, "TERM"), Some(0));

    directory.sql("DELETE FROM settings");
    let mut second = follow_exactly(&directory, &format!("{line} --state"));
    second.prints(START);
    second.prints(r#"{"type":"delete","revision":"2","key":"settings/port"}"#);
}

#[test]
fn resets_after_a_foreign_position() {
    let directory = installed_settings();
    directory.write(
        "at.json",
        r#"{"bookmark":"5eed-7","keys":["prefix settings/"]}"#,
    );
    let mut tail = follow_exactly(
        &directory,
        "tail app.db --table settings --position at.json",
    );
    tail.prints(START);
    tail.prints(r#"{"type":"reset","reason":"*"}"#);
}

#[test]
fn exits_with_0_on_a_closed_pipe() {
    let directory = installed_settings();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = directory.command("tail app.db --table settings --state");
    assert_eq!(command.stdout(writer).status().unwrap().code(), Some(0));
}

/// `script` provides the terminal.
#[test]
fn prints_columns_on_a_terminal() {
    let directory = installed_settings();
    let mut script = directory.program("script");
    script.env("KVWATCH", KVWATCH).stdin(Stdio::piped());
    let line = r#"exec "$KVWATCH" tail app.db --table settings --state"#;
    let mut terminal = Running::start(script.args(["-qfc", line, "/dev/null"]));
    terminal.prints("          reset   ");
    terminal.prints(r#"       0  state   settings/port  {"name":"port","value":80}"#);
    terminal.prints("       0  ready");
    directory.sql("UPDATE settings SET value = 81");
    terminal.prints(r#"       1  put     settings/port  {"name":"port","value":81}"#);
    directory.sql("DELETE FROM settings");
    terminal.prints("       2  delete  settings/port");
    stop(&mut terminal, "TERM");
}

#[test]
fn once_prints_changes_since_the_position() {
    let directory = installed_todos();
    let once = || lines(&directory.run("tail app.db --once --prev --commits --position at.json"));
    assert_eq!(once(), lines(""));
    directory.sql("BEGIN; UPDATE settings SET value = 81; DELETE FROM todos WHERE id = 1; COMMIT");
    let expected = r#"{"type":"put","key":"settings/port","row":{"name":"port","value":81},"prev":{"name":"port","value":80}}
        {"type":"delete","key":"todos/1","prev":{"id":1,"user_id":7}}
        {"type":"commit"}"#;
    assert_eq!(once(), lines(expected));
    assert_eq!(once(), lines(""));
}
