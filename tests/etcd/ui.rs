//! The page that shows a store, as browsers and scripts ask for it.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use kvwatch_etcd::wire::etcdserverpb::DeleteRangeRequest;
use kvwatch_tests::etcd::{Client, Etcdctl, ServerProcess};
use kvwatch_tests::eventually;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A server with a page, at the address that its log names.
struct Page {
    server: ServerProcess,
    address: String,
    folder: TempDir,
}

impl Page {
    fn start(arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let script = format!(r#"exec "$0" "$@" 2>>'{}'"#, log.display());
        let program = env!("CARGO_BIN_EXE_server");
        let page = ["-c", &script, program, "--ui", "127.0.0.1:0"];
        let mut page = Self {
            server: ServerProcess::start("sh", &[&page[..], arguments].concat()),
            address: String::new(),
            folder,
        };
        page.find_address(1);
        page
    }

    /// Finds the address of the server's nth start.
    fn find_address(&mut self, start: usize) {
        eventually("the log names the page", || {
            let log = fs::read_to_string(self.folder.path().join("log")).unwrap();
            let found = log.split("page is at http://").nth(start);
            let address = found.and_then(|rest| Some(rest.split_once("/\n")?.0));
            self.address = address.unwrap_or_default().to_owned();
            address.is_some()
        });
    }

    /// Sends a request with these headers, and returns the answer up to its body, which is still to come.
    fn get(&self, path: &str, headers: &[&str]) -> (String, BufReader<TcpStream>) {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let mut request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n");
        if !headers.iter().any(|header| header.starts_with("Host:")) {
            request += &format!("Host: {}\r\n", self.address);
        }
        for header in headers {
            request += &format!("{header}\r\n");
        }
        stream.write_all((request + "\r\n").as_bytes()).unwrap();
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).unwrap(), 0, "{head}");
        }
        (head.to_lowercase(), stream)
    }

    /// The status, the headers and the body.
    fn read(&self, path: &str, headers: &[&str]) -> (u16, String, String) {
        let (head, mut stream) = self.get(path, headers);
        let mut body = String::new();
        stream.read_to_string(&mut body).unwrap();
        (head[9..12].parse().unwrap(), head, body)
    }

    fn events(&self, path: &str, headers: &[&str]) -> Events {
        let (head, stream) = self.get(path, headers);
        assert!(head.starts_with("http/1.1 200"), "{head}");
        Events(stream)
    }
}

struct Events(BufReader<TcpStream>);

impl Events {
    /// The next event that is no report: its name, id and data.
    fn next(&mut self) -> (String, String, Value) {
        let (mut name, mut id, mut data) = Default::default();
        loop {
            let mut line = String::new();
            assert_ne!(self.0.read_line(&mut line).unwrap(), 0, "the stream ended");
            match line.trim_end().split_once(": ") {
                Some(("event", text)) => name = text.to_owned(),
                Some(("id", text)) => id = text.to_owned(),
                Some(("data", text)) => data = serde_json::from_str(text).unwrap(),
                // The length of a part, or the end of an event.
                _ if data != Value::Null => {
                    if name != "report" {
                        return (name, id, data);
                    }
                    data = Value::Null;
                }
                _ => {}
            }
        }
    }

    /// Reads a whole state, and returns its id and its keys.
    fn state(&mut self) -> (String, Vec<Value>) {
        assert_eq!(self.next().0, "begin");
        let mut keys = Vec::new();
        loop {
            match self.next() {
                (name, _, Value::Array(rows)) if name == "keys" => keys.extend(rows),
                (name, id, is_cut) => {
                    assert_eq!((&*name, is_cut), ("ready", json!(false)));
                    return (id, keys);
                }
            }
        }
    }
}

/// What `--ui` with these arguments is refused with.
fn refusal(arguments: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Command::new(env!("CARGO_BIN_EXE_server"));
    server.arg("--data").arg(folder.path().join("store"));
    let output = server
        .args(["--listen", "127.0.0.1:0"])
        .args(arguments)
        .output();
    let output = output.unwrap();
    assert!(!output.status.success(), "it served");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_resumes_after_its_last_event() {
    let mut page = Page::start(&[]);
    let client = Client::connect(page.server.address()).await;
    client.put("app/a", "1").await.unwrap();
    client.put("other", "1").await.unwrap();
    let mut events = page.events("/events?prefix=app/", &[]);
    let (id, keys) = events.state();
    assert_eq!(keys, [json!(["app/a", "1", 1, 2, ""])]);
    client.put("app/b", "2").await.unwrap();
    let changed = json!([["app/b", "2", 1, 4, ""]]);
    let (name, next_id, data) = events.next();
    assert_eq!((&*name, &data), ("changes", &changed));
    assert_ne!(next_id, id);
    drop(events);

    let last = format!("Last-Event-ID: {id}");
    let mut resumed = page.events("/events?prefix=app/", &[&last]);
    assert_eq!(resumed.next(), ("changes".to_owned(), next_id, changed));
    drop(resumed);

    // The id is of another life of the store, which may have lost what the browser has seen.
    page.server.kill();
    page.server.restart();
    page.find_address(2);
    let (_, keys) = page.events("/events?prefix=app/", &[&last]).state();
    assert_eq!(keys.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_transaction_comes_in_parts() {
    let page = Page::start(&[]);
    let client = Client::connect(page.server.address()).await;
    let keys: Vec<String> = (0..1001).map(|number| format!("app/{number:04}")).collect();
    let puts = keys.iter().map(|key| client.put(key, "1"));
    futures::future::try_join_all(puts).await.unwrap();
    let mut events = page.events("/events?prefix=app/", &[]);
    let (before, found) = events.state();
    assert_eq!(found.len(), keys.len());
    let delete = DeleteRangeRequest {
        key: "app/".into(),
        range_end: "app0".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
    // A browser that leaves after the first part gets both again.
    let (_, no_id, first) = events.next();
    let (_, id, last) = events.next();
    assert_eq!(no_id, "");
    assert!(!id.is_empty() && id != before);
    let parts = [first, last].map(|part| part.as_array().unwrap().clone());
    assert_eq!(
        parts.concat(),
        keys.iter().map(|key| json!([key])).collect::<Vec<_>>()
    );
}

#[test]
fn only_its_own_names_are_answered() {
    let page = Page::start(&[]);
    for (path, kind) in [
        ("/", "text/html"),
        ("/page.js", "text/javascript"),
        ("/page.css", "text/css"),
    ] {
        let (status, head, body) = page.read(path, &[]);
        assert_eq!(status, 200, "{path}");
        assert!(head.contains(&format!("content-type: {kind}")), "{head}");
        assert!(
            head.contains("content-security-policy: default-src 'none'"),
            "{head}"
        );
        assert!(
            !body.contains("http://") && !body.contains("https://"),
            "{path}"
        );
        let (status, _, body) = page.read(path, &["Host: other.example:2381"]);
        assert_eq!(status, 421, "{path}");
        assert!(body.contains("--advertise-client-urls"), "{body}");
    }
    assert_eq!(page.read("/events", &["Host: other.example"]).0, 421);
    assert_eq!(page.read("/none", &[]).0, 404);
}

#[test]
fn the_page_asks_for_the_login_of_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users");
    fs::write(&users, "anna:secret\n").unwrap();
    let page = Page::start(&["--user-file", users.to_str().unwrap()]);
    // anna:secret, and anna:wrong
    let (right, wrong) = ("YW5uYTpzZWNyZXQ=", "YW5uYTp3cm9uZw==");
    for path in ["/", "/events"] {
        let (status, head, _) = page.read(path, &[]);
        assert_eq!(status, 401, "{path}");
        assert!(head.contains("www-authenticate: basic"), "{head}");
        let wrong = format!("Authorization: Basic {wrong}");
        let (status, head, _) = page.read(path, &[&wrong]);
        assert_eq!(status, 401, "{path}");
        let opens_dialog = head.contains("www-authenticate: basic");
        assert_eq!(opens_dialog, path == "/", "{head}");
    }
    let right = format!("Authorization: Basic {right}");
    assert_eq!(page.read("/", &[&right]).0, 200);
    assert_eq!(
        page.events("/events", &[&right]).state().1,
        Vec::<Value>::new()
    );
}

#[test]
fn a_stream_ends_once_its_reader_has_to_log_in() {
    let page = Page::start(&[]);
    let mut events = page.events("/events", &[]);
    events.state();
    let etcdctl = Etcdctl::new(page.server.address());
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        let _answer = etcdctl.run(&command.split(' ').collect::<Vec<_>>());
    }
    let (name, _, reason) = events.next();
    assert_eq!(name, "refused");
    assert!(reason.as_str().unwrap().contains("login"), "{reason}");
}

#[test]
fn refused_addresses_get_a_remedy() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    for (address, said) in [
        ("0.0.0.0:0", "configure users with --user-file"),
        (":0", "configure users with --user-file"),
        ("https://127.0.0.1:0", "needs a certificate"),
        ("unix:///run/page", "write HOST:PORT"),
        ("localhost", "write localhost:2379"),
        (&*taken, "choose another port"),
    ] {
        let refused = refusal(&["--ui", address]);
        assert!(refused.contains(said), "{address}: {refused}");
    }
}
