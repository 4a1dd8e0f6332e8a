//! `--where` on any column.

use super::{database, follow, lines, summaries};

#[test]
fn conditions_select_rows_and_keep_keys() {
    let directory = database();
    for (flags, expected) in [
        ("--where user_id=7 --where title=tea", "todos/1"),
        ("--where id=1 --where id=3", "todos/1 todos/3"),
        ("--where title=NULL", "todos/2"),
        ("--where title='NULL'", ""),
        ("--where title!=NULL", "todos/1 todos/3"),
        ("--where title='a,b'", "todos/3"),
        ("--where user_id=8 --columns todos=title", "todos/3"),
        ("--table notes --where user_id=8", "notes/2 todos/3"),
        (
            "--table notes --where todos.user_id=8",
            "notes/1 notes/2 todos/3",
        ),
    ] {
        let lines = lines(&directory.run(&format!("tail app.db --table todos {flags} --once")));
        let keys: Vec<_> = lines
            .iter()
            .filter_map(|line| line["key"].as_str())
            .collect();
        assert_eq!(keys.join(" "), expected, "{flags}");
    }
}

#[test]
fn rows_enter_and_leave_a_filter() {
    let directory = database();
    let mut tail = follow(
        &directory,
        "tail app.db --table notes --where user_id=7 --state",
    );
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"notes/1","row":{"id":1,"user_id":7}}
           {"type":"ready"}"#,
    );
    directory.sql("UPDATE notes SET user_id = 9");
    tail.prints(r#"{"type":"delete","key":"notes/1"}"#);
    directory.sql("UPDATE notes SET user_id = 7 WHERE id = 2");
    tail.prints(r#"{"type":"put","key":"notes/2","row":{"id":2,"user_id":7}}"#);
}

#[test]
fn server_and_client_both_filter_rows() {
    let directory = database();
    let (_server, address) = directory.serve("serve app.db --table todos --where user_id=7");
    let output = directory.run(&format!(
        "tail http://{address} --table todos --where title!=NULL --once"
    ));
    assert_eq!(summaries(&output), ["reset", "state todos/1", "ready"]);
}
