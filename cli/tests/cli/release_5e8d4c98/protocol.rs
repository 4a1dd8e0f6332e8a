//! The name of a hub, and the module's header behind a proxy.

use serde_json::{Value, json};

use super::database;
use crate::http::send;
use crate::users::{login, serve_users};

fn hello(address: &str, query: &str) -> Value {
    let response = send(
        address,
        &format!("GET /v1/watch?state=true&{query}"),
        &[],
        "",
    );
    response
        .events(&[("hello", "epoch revision hub synced")])
        .event("hello")
        .2
}

#[test]
fn only_a_moved_client_awaits_the_barrier() {
    let directory = database();
    let (_server, address) = directory.serve("serve app.db --table todos");
    let first = hello(&address, "_hub=");
    let [hub, epoch, revision] =
        ["hub", "epoch", "revision"].map(|name| first[name].as_str().expect(name));
    for (query, is_synced) in [
        (format!("_sync=moved&_hub={hub}"), false),
        (format!("_sync=moved&_hub=&after={epoch}-{revision}"), false),
        ("_sync=moved&_hub=other".to_owned(), true),
        (format!("_sync=true&_hub={hub}"), true),
    ] {
        let hello = hello(&address, &query);
        assert_eq!(hello["hub"], hub, "{query}");
        assert_eq!(hello["synced"] == true, is_synced, "{query}");
    }
}

#[test]
fn instances_on_one_log_have_different_hubs() {
    let directory = database();
    directory.run("install app.db --table todos");
    let (_first, first) = directory.serve("serve app.db --table todos");
    let (_second, second) = directory.serve("serve app.db --table todos");
    assert_ne!(
        hello(&first, "_hub=")["hub"],
        hello(&second, "_hub=")["hub"]
    );
}

#[test]
fn modules_header_admits_only_verified_tokens() {
    const ORIGIN: &str = "Origin: http://shop.example";
    const MODULE: &str = "kvwatch-module: 1";
    let status =
        |address: &str, headers: &[&str]| send(address, "GET /v1/watch", headers, "").status;
    let directory = database();
    let login = login(&json!({"sub": "7"}));

    let (_server, address) = serve_users(&directory, "--grant todos");
    assert_eq!(status(&address, &[ORIGIN, MODULE, &login]), 200);
    assert_eq!(
        status(&address, &[ORIGIN, MODULE, "Authorization: Bearer wrong"]),
        401
    );
    assert_eq!(status(&address, &[ORIGIN, &login]), 403);

    let (_open, address) = directory.serve("serve app.db --table todos");
    assert_eq!(status(&address, &[ORIGIN, MODULE, &login]), 403);
}
