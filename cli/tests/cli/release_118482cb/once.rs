//! `kvwatch run --once`.

use super::{database, summaries};

#[test]
fn exit_status_reports_how_the_command_ended() {
    let directory = database();
    for (flags, script, status) in [
        ("", "true", 0),
        ("", "exit 7", 7),
        ("", "kill -KILL $$", 137),
        (
            "--timeout 1s",
            "while test -e script; do sleep 0.1; done",
            124,
        ),
    ] {
        directory.write("script", script);
        let line = format!("run app.db --table todos --once {flags} -- sh script");
        assert_eq!(directory.status(&line), Some(status), "{script}");
    }
}

#[test]
fn next_start_repeats_only_failed_lines() {
    let directory = database();
    directory.run("install app.db --table todos");
    let line = |command| format!("run app.db --position at.json --once -- {command}");
    directory.run(&line("true"));
    directory.sql("DELETE FROM todos WHERE id = 1");
    assert_eq!(directory.status(&line("false")), Some(1));
    assert_eq!(summaries(&directory.run(&line("cat"))), ["delete todos/1"]);
    assert_eq!(directory.run(&line("echo started")), "");
}
