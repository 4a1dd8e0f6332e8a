//! `--quiet`, both forms of `--columns`, and the server's single checks.

use kvwatch_server::ServerOptions;
use serde_json::json;

use super::{database, keys, lines};
use crate::etcd;
use crate::http::send;
use crate::run::Directory;

#[test]
fn quiet_keeps_lines_and_errors() {
    let directory = database();
    for line in [
        "tail app.db --table orders --state --once --quiet",
        "tail app.db --table orders --state --once -q",
        "run app.db --table orders --state --once --quiet -- cat",
    ] {
        let output = directory.run(line);
        assert_eq!(keys(&output, &["state"]), ["orders/1"], "{line}");
    }
    let mut failing = directory.command("tail missing.db --table orders --once --quiet");
    let done = failing.output().unwrap();
    assert_eq!(done.status.code(), Some(1));
    assert!(!done.stderr.is_empty());
}

#[test]
fn columns_need_no_name_for_one_table() {
    let line = "tail app.db --table orders --columns id,item --state --once";
    let states = lines(&database().run(line), &["state"]);
    assert_eq!(states[0]["row"], json!({"id": 1, "item": "tea"}));
}

#[test]
fn install_takes_columns_with_their_table() {
    const TAIL: &str = "tail app.db --table orders --position at.json --once";
    let directory = database();
    directory.run("install app.db --table orders --columns orders=id,item");
    directory.run(TAIL);
    directory.sql("UPDATE orders SET item = 'milk'");
    let puts = lines(&directory.run(TAIL), &["put"]);
    assert_eq!(puts[0]["row"], json!({"id": 1, "item": "milk"}));
}

#[test]
fn server_reports_single_checks() {
    let directory = Directory::new();
    let (_server, address) = etcd::start(ServerOptions::new(directory.path("store")));
    for path in [
        "/readyz/data_corruption",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/non_learner",
        "/livez/serializable_read",
    ] {
        let response = send(&address, &format!("GET {path}"), &[], "");
        assert_eq!(response.status, 200, "{path}");
    }
}
