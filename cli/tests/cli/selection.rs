//! The flags that select rows and columns: `--table`, `--prefix`, `--key`, `--where` and `--columns`.

use serde_json::json;

use crate::support::directory::Directory;
use crate::support::fixtures::{
    installed_settings, installed_todos, installed_users, orders, todos_and_notes,
};
use crate::support::lines::{follow, follow_exactly, keys, lines, lines_of, summaries};

#[test]
fn tables_and_prefixes_form_a_union() {
    let directory = installed_settings();
    let state = |flags: &str| {
        let mut tail = follow_exactly(&directory, &format!("tail app.db --state {flags}"));
        let lines = std::iter::repeat_with(|| tail.line());
        let lines = lines.take_while(|line| line["type"] != "ready");
        let keys = lines.filter_map(|line| line["key"].as_str().map(str::to_owned));
        keys.collect::<Vec<_>>().join(" ")
    };
    directory.sql("INSERT INTO settings VALUES('host', 1), ('mode', 1)");
    let all = "settings/host settings/mode settings/port users/1";
    assert_eq!(state(""), all);
    assert_eq!(state("--table settings --table users"), all);
    assert_eq!(state("--table users"), "users/1");
    assert_eq!(
        state("--prefix settings/h --prefix settings/p --table users"),
        "settings/host settings/port users/1"
    );
}

#[test]
fn key_and_where_select_rows_by_owner() {
    let directory = Directory::new();
    directory.sql(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, owner, team TEXT);
         INSERT INTO t VALUES(1, 7, 'red'), (2, '7', 'blue'), (3, 70, 'red'), (4, 'a,b', 'red'), (5, NULL, 'red')",
    );
    for (flags, expected) in [
        ("--key t=owner", "t/'7',2 t/7,1 t/70,3 t/NULL,5 t/a%2Cb,4"),
        ("--key t=owner --where owner=7", "t/'7',2 t/7,1"),
        (
            "--key t=owner --where t.owner=7 --where t.owner=70",
            "t/'7',2 t/7,1 t/70,3",
        ),
        ("--key t=owner --prefix t/7,", "t/7,1"),
        (
            "--key t=team,owner --where team=red --where owner=7",
            "t/red,7,1",
        ),
    ] {
        let output = directory.run(&format!("tail app.db --once --max-size 500MB {flags}"));
        assert_eq!(keys(&lines(&output)), expected, "{flags}");
    }
    assert_eq!(directory.status("tail app.db --key t=missing"), Some(1));
}

#[test]
fn where_follows_rows_between_owners() {
    let directory = installed_todos();
    let mut tail = follow(
        &directory,
        "tail app.db --state --key todos=user_id --where user_id=7",
    );
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"todos/7,1","row":{"id":1,"user_id":7}}
           {"type":"ready"}"#,
    );
    directory.sql("UPDATE todos SET user_id = 8 WHERE id = 1");
    tail.prints(r#"{"type":"delete","key":"todos/7,1"}"#);
    directory.sql("UPDATE todos SET user_id = 7 WHERE id = 2");
    tail.prints(r#"{"type":"put","key":"todos/7,2","row":{"id":2,"user_id":7}}"#);
}

#[test]
fn conditions_select_rows_and_keep_keys() {
    let directory = todos_and_notes();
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
        assert_eq!(keys(&lines), expected, "{flags}");
    }
}

#[test]
fn rows_enter_and_leave_a_filter() {
    let directory = todos_and_notes();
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
    let directory = todos_and_notes();
    let (_server, address) = directory.serve("serve app.db --table todos --where user_id=7");
    let output = directory.run(&format!(
        "tail http://{address} --table todos --where title!=NULL --once"
    ));
    assert_eq!(summaries(&output), ["reset", "state todos/1", "ready"]);
}

#[test]
fn columns_hide_other_values_and_their_changes() {
    let directory = installed_users();
    let mut tail = follow(&directory, "tail app.db --state --columns users=name");
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"users/7","row":{"id":7,"name":"Ann"}}
           {"type":"ready"}"#,
    );
    directory.sql("UPDATE users SET hash = 'y'; INSERT INTO users VALUES(8, 'Bo', 'z')");
    tail.prints(r#"{"type":"put","key":"users/8","row":{"id":8,"name":"Bo"}}"#);
}

#[test]
fn columns_need_no_name_for_one_table() {
    let line = "tail app.db --table orders --columns id,item --state --once";
    let states = lines_of(&orders().run(line), &["state"]);
    assert_eq!(states[0]["row"], json!({"id": 1, "item": "tea"}));
}
