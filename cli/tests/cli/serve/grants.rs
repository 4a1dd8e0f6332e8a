//! `--grant`, `--require`, login providers and limits per user.

use axum::Router;
use axum::routing::get;
use serde_json::{Value, json};

use crate::support::directory::Directory;
use crate::support::fixtures::todos_and_notes;
use crate::support::http::{Response, host, send};
use crate::support::json::Known;
use crate::support::jwt::{now, sign, sign_with_new_jwk};
use crate::support::users::{SECRET, serve_users, watch};

const SERVE: &str = "serve app.db --jwt-key-file secret --jwt-audience shop";

const OWN_TODOS: &str = "--grant todos.user_id=token.sub";

const EVENTS: Known = &[("state", "entries"), ("entries[]", "key"), ("ready", "")];

fn database() -> Directory {
    let directory = Directory::new();
    directory.write("secret", SECRET);
    directory.sql(
        "CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id INTEGER, team TEXT, email TEXT, deleted_at TEXT);
         INSERT INTO todos VALUES(1, 7, 'red', 'ann@example.org', NULL), (2, 70, 'blue', NULL, NULL),
             (3, 7, 'green', NULL, 'today'), (4, 7, 'grey', NULL, NULL);
         CREATE TABLE news(id INTEGER PRIMARY KEY); INSERT INTO news VALUES(1)",
    );
    directory
}

fn claims(user: &str) -> Value {
    json!({
        "sub": user, "iss": "https://id.example", "aud": "shop", "exp": now() + 900,
        "email": "ann@example.org", "email_verified": true,
        "app_metadata": {"teams": ["red", "blue"]}, "https://app.example/team": "green",
    })
}

fn watch_with_token(address: &str, token: &str, query: &str) -> Response {
    let login = format!("Authorization: Bearer {token}");
    send(
        address,
        &format!("GET /v1/watch?state=true{query}"),
        &[&login],
        "",
    )
}

/// Returns the keys of the first state, separated by spaces.
#[track_caller]
fn state_keys(response: Response) -> String {
    let mut events = response.events(EVENTS);
    let mut keys = Vec::new();
    while let Some(entries) = events.event("ready").2["entries"].as_array() {
        keys.extend(
            entries
                .iter()
                .map(|entry| entry["key"].as_str().unwrap().to_owned()),
        );
    }
    keys.join(" ")
}

#[test]
fn rules_select_rows_by_claims_and_conditions() {
    let directory = database();
    let token = sign(&claims("7"), SECRET);
    for (rule, expected) in [
        ("news", "news/1"),
        (
            "todos.team=token.app_metadata.teams",
            "todos/blue,2 todos/red,1",
        ),
        ("todos.team=token.https://app.example/team", "todos/green,3"),
        ("todos.email=token.email", "todos/ann@example.org,1"),
        (
            "todos.user_id=token.sub --where todos.deleted_at=NULL",
            "todos/7,1 todos/7,4",
        ),
        (
            "todos.user_id=token.sub --where todos.team=red --where todos.team=green",
            "todos/7,1 todos/7,3",
        ),
    ] {
        let (_server, address) = directory.serve(&format!("{SERVE} --grant {rule}"));
        assert_eq!(
            state_keys(watch_with_token(&address, &token, "")),
            expected,
            "{rule}"
        );
    }
}

#[test]
fn requests_stay_within_the_grant() {
    let directory = database();
    let (_server, address) = directory.serve(&format!("{SERVE} {OWN_TODOS} --table news"));
    let token = sign(&claims("70"), SECRET);
    assert_eq!(
        state_keys(watch_with_token(&address, &token, "&prefix=todos/")),
        "todos/70,2"
    );
    assert_eq!(
        state_keys(watch_with_token(&address, &token, "&prefix=todos/7,")),
        ""
    );
    watch_with_token(&address, &token, "&prefix=news/").refuses(403, "forbidden");
    assert_eq!(
        state_keys(watch_with_token(&address, &sign(&claims("9"), SECRET), "")),
        ""
    );
}

#[test]
fn checks_the_issuer_and_the_audience() {
    let directory = database();
    let (_server, address) = directory.serve(&format!(
        "{SERVE} {OWN_TODOS} --jwt-issuer https://id.example"
    ));
    for claim in ["iss", "aud"] {
        let mut claims = claims("70");
        claims[claim] = "https://other.example".into();
        watch_with_token(&address, &sign(&claims, SECRET), "").refuses(401, "denied");
    }
    let claims =
        json!({"sub": "70", "iss": "https://id.example", "azp": "shop", "exp": now() + 900});
    assert_eq!(
        state_keys(watch_with_token(&address, &sign(&claims, SECRET), "")),
        "todos/70,2"
    );
}

#[test]
fn reads_key_sets_from_files_and_urls() {
    let directory = database();
    let (token, key) = sign_with_new_jwk(&claims("70"));
    let key_set = json!({"keys": [key]}).to_string();
    directory.write("keys", &key_set);
    let (_provider, provider) = host(Router::new().route("/keys", get(key_set)));
    for flag in [
        "--jwt-key-file keys",
        &format!("--jwt-key-url http://{provider}/keys"),
        &format!("--jwt-key-url http://{provider}/keys --jwt-allow-http"),
    ] {
        let (_server, address) = directory.serve(&format!(
            "serve app.db {OWN_TODOS} {flag} --jwt-issuer https://id.example --jwt-audience shop"
        ));
        assert_eq!(
            state_keys(watch_with_token(&address, &token, "")),
            "todos/70,2",
            "{flag}"
        );
    }
}

#[test]
fn limits_the_streams_of_each_user() {
    let directory = database();
    let (_server, address) = directory.serve(&format!(
        "{SERVE} {OWN_TODOS} --max-user-streams 1 --max-user-memory 8MiB"
    ));
    let open = |user| watch_with_token(&address, &sign(&claims(user), SECRET), "");
    let first = open("7");
    assert_eq!(first.status, 200);
    open("7").refuses(429, "denied");
    assert_eq!(open("70").status, 200);
}

/// The rest of the report is a message for people, and may change.
#[test]
fn explain_counts_rows_without_a_key() {
    let report = todos_and_notes()
        .run(r#"serve app.db --grant todos.user_id=token.sub --explain {"sub":"7"}"#);
    for part in ["todos.user_id=token.sub", "rows: 2"] {
        assert!(report.contains(part), "{report}");
    }
}

#[test]
fn requires_claims_without_rules() {
    let directory = todos_and_notes();
    let (_server, address) = serve_users(&directory, "--table todos --require token.aal=aal2");
    let claims = |level| json!({"sub": "7", "aal": level, "kvwatch": {"prefixes": ["todos/"]}});
    assert_eq!(watch(&address, &claims("aal2"), "").status, 200);
    assert_eq!(watch(&address, &claims("aal1"), "").status, 403);
}
