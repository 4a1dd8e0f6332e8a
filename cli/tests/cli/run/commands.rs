//! The input, the arguments and the signals that the user's command gets.
//!
//! The commands copy their input to the output, so no test depends on how lines are split into runs.

use crate::support::directory::Directory;
use crate::support::fixtures::{installed_todos, installed_users};
use crate::support::lines::{follow, lines};
use crate::support::process::{signal, stop};

const CHANGE: &str = r#"{"type":"put","key":"settings/port","row":{"name":"port","value":81}}"#;

const RUN: &str = "run app.db --position at.json -- sh script";

const UNREAD: &str = "tail app.db --position at.json --once";

/// The loop also ends with the test's directory.
const WAIT: &str = "while test -e script; do sleep 0.1; done";

/// Returns a directory with this script, and a position before [`CHANGE`].
fn with_unread_change(script: &str) -> Directory {
    let directory = installed_todos();
    directory.write("script", script);
    directory.run(UNREAD);
    directory.sql("UPDATE settings SET value = 81");
    directory
}

#[test]
fn starts_with_a_reset_without_a_position() {
    let directory = installed_todos();
    let flags = "--commits --settle 10ms --max-delay 1.5s --max-backlog 1MiB";
    let mut run = follow(&directory, &format!("run app.db {flags} -- cat"));
    run.prints(r#"{"type":"reset"}"#);
    directory.sql("UPDATE settings SET value = 81");
    run.prints(CHANGE);
    run.prints(r#"{"type":"commit"}"#);
    assert_eq!(stop(&mut run.running, "TERM"), Some(0));
}

#[test]
fn passes_the_state_of_one_owner() {
    let directory = installed_todos();
    follow(
        &directory,
        "run app.db --state --key todos=user_id --where user_id=7 -- cat",
    )
    .prints(
        r#"{"type":"reset"}
           {"type":"state","key":"todos/7,1","row":{"id":1,"user_id":7}}
           {"type":"ready"}"#,
    );
}

#[test]
fn passes_arguments_and_variables_unchanged() {
    let directory = with_unread_change(r#"echo "got $# $1 $2 $NAME""#);
    let mut run = follow(&directory, &format!("NAME=ada {RUN} $NAME --state"));
    assert_eq!(run.running.prints("got"), "got 2 $NAME --state ada");
}

#[test]
fn advances_the_position_only_after_success() {
    // Only the second run succeeds.
    let directory = with_unread_change(r#"cat; printf x >> runs; test "$(cat runs)" = xx"#);
    let mut run = follow(&directory, RUN);
    run.prints(CHANGE);
    run.prints(CHANGE);
    directory.sql("DELETE FROM settings");
    let delete = r#"{"type":"delete","key":"settings/port"}"#;
    run.prints(delete);
    assert_eq!(stop(&mut run.running, "TERM"), Some(0));
    assert_eq!(lines(&directory.run(UNREAD)), lines(delete));
}

#[test]
fn forwards_signals_and_keeps_interrupted_lines() {
    // The loop also ends with the test's directory.
    let directory = with_unread_change(
        "trap 'echo stopping; exit 0' TERM; echo started; while test -e script; do sleep 0.1; done",
    );
    let mut run = follow(&directory, RUN);
    run.running.prints("started");
    assert_eq!(stop(&mut run.running, "TERM"), Some(0));
    run.running.prints("stopping");
    assert_eq!(lines(&directory.run(UNREAD)), lines(CHANGE));
}

#[test]
fn timeout_repeats_a_run_that_hangs() {
    let directory = installed_users();
    directory.write("script", &format!("echo started; {WAIT}"));
    let mut run = follow(&directory, "run app.db --timeout 1s -- sh script");
    run.running.prints("started");
    run.running.prints("started");
    assert_eq!(stop(&mut run.running, "TERM"), Some(0));
}

#[test]
fn marks_runs_and_forwards_user_signals() {
    let directory = installed_users();
    let traps = "trap 'echo USR1' USR1; trap 'echo USR2' USR2";
    directory.write(
        "script",
        &format!("{traps}; echo started ${{KVWATCH_RUN:+marked}}; {WAIT}"),
    );
    let mut run = follow(&directory, "run app.db -- sh script").running;
    assert_eq!(run.prints("started"), "started marked");
    for name in ["USR1", "USR2"] {
        signal(&run, name);
        run.prints(name);
    }
    assert_eq!(stop(&mut run, "TERM"), Some(0));
}
