//! The stored module and streams, checked as by `http/check_samples.py` in the archive. Also the module's new members.

use axum::Router;
use axum::http::Uri;
use axum::routing::get;
use serde_json::{Value, json};

use super::{RELEASE, SECRET};
use crate::http::{host, send};
use crate::json::parse;
use crate::jwt::{now, sign};
use crate::run::Directory;
use crate::support::Running;

struct App {
    _server: Running,
    address: String,
    directory: Directory,
    expected: Value,
}

impl App {
    /// Serves the sample's tables, and saves the two modules as `stored.mjs` and `served.mjs`.
    fn start() -> Self {
        let directory = Directory::sample(RELEASE, "http");
        let expected = parse(&directory.read("expected.json"));
        directory.sql(&directory.read("schema.sql"));
        directory.write("secret", SECRET);
        directory.run(expected["install"].as_str().unwrap());
        let line = expected["serve"].as_str().unwrap();
        let (server, address) = directory.serve(&line.replace("--listen 127.0.0.1:0", ""));
        directory.write("stored.mjs", &directory.read("kvwatch.js"));
        directory.write(
            "served.mjs",
            &send(&address, "GET /v1/kvwatch.js", &[], "").text(),
        );
        Self {
            _server: server,
            address,
            directory,
            expected,
        }
    }

    /// Runs a script as user 7, if Node is installed.
    fn client(&self, script: &str, module: &str, address: &str) -> Option<Running> {
        let token = sign(
            &json!({"sub": "7", "aud": "shop", "exp": now() + 900}),
            SECRET,
        );
        let mut node = self.directory.node()?;
        node.args([script, module, &format!("http://{address}"), &token]);
        Some(Running::start(&mut node))
    }

    /// Passes the SQL of each step to `write`, and compares the rows of a map.
    fn check_steps(&self, module: &str, address: &str, write: impl Fn(&str)) {
        let Some(mut client) = self.client("follow.mjs", module, address) else {
            return;
        };
        let mut rows = Value::Null;
        for step in self.expected["steps"].as_array().unwrap() {
            write(step["sql"].as_str().unwrap());
            // A reconnect may repeat the last state.
            let before = rows.clone();
            while rows == before {
                rows = parse(&client.prints(""));
            }
            assert_eq!(rows, step["rows"], "{}", step["sql"]);
        }
    }
}

#[test]
fn stored_module_follows_changing_grants() {
    let app = App::start();
    app.check_steps("./stored.mjs", &app.address, |sql| app.directory.sql(sql));
}

#[test]
fn served_module_reads_stored_streams() {
    fn bookmark(request: &str) -> Option<&str> {
        request
            .split(['?', '&'])
            .find_map(|pair| pair.strip_prefix("after="))
    }

    let app = App::start();
    let requests = app.directory.read("requests.txt");
    let streams = [1, 2, 3].map(|number| app.directory.read(&format!("stream-{number}.txt")));
    // The bookmark selects the stream, so a module may repeat a request.
    let respond = move |uri: Uri| async move {
        let after = uri.query().and_then(bookmark);
        let index = requests.lines().position(|line| bookmark(line) == after);
        let stream = index.map(|index| streams[index].clone());
        (
            [("content-type", "text/event-stream")],
            stream.unwrap_or_default(),
        )
    };
    let (_recording, address) = host(Router::new().route("/v1/watch", get(respond)));
    app.check_steps("./served.mjs", &address, |_| {});
}

#[test]
fn served_module_keeps_snapshots_and_freshness() {
    let app = App::start();
    app.directory
        .write("client.mjs", include_str!("client.mjs"));
    let Some(mut client) = app.client("client.mjs", "./served.mjs", &app.address) else {
        return;
    };
    client.prints("watching");
    app.directory
        .sql("UPDATE users SET name = 'Anne' WHERE id = 7");
    client.prints("passed");
}
