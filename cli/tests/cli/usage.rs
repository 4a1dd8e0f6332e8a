//! Help, exit statuses, and the flags that several subcommands share.

use std::os::unix::net::UnixDatagram;

use crate::support::directory::Directory;
use crate::support::fixtures::{installed_users, orders, settings, todos_and_notes};
use crate::support::lines::{follow, keys_of};
use crate::support::process::{HANG, Running, eventually};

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
            let help = directory.run(&line);
            assert!(help.contains(&format!("kvwatch {command}")), "{help}");
        }
    }
}

/// The port may be in use, so the help has to prove it.
#[test]
fn listens_on_loopback_8080_by_default() {
    let help = Directory::new().run("serve --help");
    assert!(help.contains("[default: 127.0.0.1:8080]"), "{help}");
}

#[test]
fn prints_completions() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = Directory::new().run(&format!("completions {shell}"));
        assert!(script.contains("kvwatch"), "{shell}");
    }
}

#[test]
fn exit_statuses_tell_failure_from_misuse() {
    let directory = settings();
    for line in [
        "tail missing.db --table settings",
        "tail app.db --table missing",
        "serve missing.db --table settings --listen 127.0.0.1:0",
        "serve app.db --listen 127.0.0.1:0",
        "serve app.db --table settings --listen 0.0.0.0:0",
        "run missing.db --table settings -- cat",
        "install app.db --table missing",
        "status missing.db",
        "remove missing.db",
    ] {
        assert_eq!(directory.status(line), Some(1), "{line}");
    }
    assert_eq!(directory.status("tail app.db --no-such-flag"), Some(2));
    assert_eq!(directory.status("run app.db"), Some(2));
}

#[test]
fn quiet_keeps_lines_and_errors() {
    let directory = orders();
    for line in [
        "tail app.db --table orders --state --once --quiet",
        "tail app.db --table orders --state --once -q",
        "run app.db --table orders --state --once --quiet -- cat",
    ] {
        let output = directory.run(line);
        assert_eq!(keys_of(&output, &["state"]), ["orders/1"], "{line}");
    }
    let mut failing = directory.command("tail missing.db --table orders --once --quiet");
    let done = failing.output().unwrap();
    assert_eq!(done.status.code(), Some(1));
    assert!(!done.stderr.is_empty());
}

#[test]
fn accepts_days_and_sums_of_times() {
    let directory = todos_and_notes();
    for time in ["1d", "1h30m", "1.5h", "30min500ms"] {
        directory.run(&format!("install app.db --table todos --keep-age {time}"));
        directory.run(&format!(
            "run app.db --state --once --timeout {time} --stale-after {time} -- cat"
        ));
    }
}

#[test]
fn waits_for_a_missing_source() {
    let directory = Directory::new();
    let mut tail = follow(
        &directory,
        "tail app.db --table late --state --wait-for-source",
    );
    eventually(|| (!tail.running.log().is_empty()).then_some(()));
    directory.sql(
        "BEGIN; CREATE TABLE late(id INTEGER PRIMARY KEY); INSERT INTO late VALUES(1); COMMIT",
    );
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"late/1","row":{"id":1}}
           {"type":"ready"}"#,
    );
}

#[test]
fn reports_readiness_to_systemd() {
    let flags = "app.db --table users --columns users=name --wait-for-source --stale-after 30s";
    for line in [
        format!("tail {flags}"),
        format!("run {flags} -- true"),
        format!("serve {flags} --listen 127.0.0.1:0"),
    ] {
        let directory = installed_users();
        let path = directory.path("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(HANG)).unwrap();
        let _running = Running::start(directory.command(&line).env("NOTIFY_SOCKET", path));
        let mut message = [0; 1024];
        while !String::from_utf8_lossy(&message).contains("READY=1") {
            socket.recv(&mut message).expect(&line);
        }
    }
}
