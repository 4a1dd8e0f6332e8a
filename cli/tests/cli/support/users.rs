//! A server that admits users by their tokens, and the requests of those users.

use serde_json::{Map, Value, json};

use super::directory::Directory;
use super::http::{Events, Response, send};
use super::json::parse;
use super::jwt::{now, sign};
use super::process::Running;

pub(crate) const SECRET: &str = "a-secret-for-these-tests-that-is-long-enough-for-HS256";

/// Serves `app.db` to users with a [`token`].
#[track_caller]
pub(crate) fn serve_users(directory: &Directory, flags: &str) -> (Running, String) {
    directory.write("secret", SECRET);
    directory.serve(&format!(
        "serve app.db {flags} --jwt-key-file secret --jwt-audience shop"
    ))
}

/// Signs a token, which is valid for 15 minutes unless the claims have an `exp`.
pub(crate) fn token(claims: &Value) -> String {
    let mut claims = claims.clone();
    claims["aud"] = json!("shop");
    if claims["exp"].is_null() {
        claims["exp"] = json!(now() + 900);
    }
    sign(&claims, SECRET)
}

/// Returns the header with a user's token.
pub(crate) fn login(claims: &Value) -> String {
    format!("Authorization: Bearer {}", token(claims))
}

/// Requests a user's state. `query` has further parameters, each after an `&`.
pub(crate) fn watch(address: &str, claims: &Value, query: &str) -> Response {
    let request = format!("GET /v1/watch?state=true{query}");
    send(address, &request, &[&login(claims)], "")
}

/// Reads a state, and returns an object with its rows by key.
#[track_caller]
pub(crate) fn rows(events: &mut Events) -> Value {
    let mut rows = Map::new();
    loop {
        let (name, _, data) = events.event("ready");
        if name == "ready" {
            return rows.into();
        }
        for entry in data["entries"].as_array().expect(&name) {
            let key = entry["key"].as_str().unwrap();
            let row = parse(entry["value"].as_str().unwrap());
            assert_eq!(rows.insert(key.to_owned(), row), None, "{key} came twice");
        }
    }
}
