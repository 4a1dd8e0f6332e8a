//! An HTTP client that shares no code with the server, and a host for stand-ins of other servers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use axum::Router;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::json::{Known, keep_known, parse};
use super::process::HANG;

/// Serves on a free port until the runtime is dropped. Returns the address.
pub(crate) fn host(router: Router) -> (Runtime, String) {
    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    runtime.spawn(axum::serve(listener, router).into_future());
    (runtime, address)
}

/// Returns the decoded values of a parameter in a query or a form.
pub(crate) fn parameters(form: &str, name: &str) -> Vec<String> {
    let form = form.replace('+', " ");
    let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .filter(|(found, _)| *found == name)
        .map(|(_, value)| percent_decode_str(value).decode_utf8_lossy().into_owned())
        .collect()
}

pub(crate) struct Response {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    body: BufReader<TcpStream>,
}

/// Sends a request such as `GET /`. HTTP/1.0 keeps the response free of chunks.
pub(crate) fn send(address: &str, request: &str, headers: &[&str], body: &str) -> Response {
    let mut text = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n", body.len());
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        text += &format!("Host: {address}\r\n");
    }
    text.extend(headers.iter().map(|header| format!("{header}\r\n")));
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(HANG)).unwrap();
    stream
        .write_all(format!("{text}\r\n{body}").as_bytes())
        .unwrap();

    let mut body = BufReader::new(stream);
    let head = block(&mut body);
    let headers = head[1..].iter().filter_map(|line| line.split_once(':'));
    let headers = headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));
    Response {
        status: head[0].split(' ').nth(1).unwrap().parse().unwrap(),
        headers: headers.collect(),
        body,
    }
}

/// Reads the lines up to an empty one: the head of a message, or an event.
pub(crate) fn block(reader: &mut impl BufRead) -> Vec<String> {
    let lines = reader.lines().map(Result::unwrap);
    lines.take_while(|line| !line.is_empty()).collect()
}

impl Response {
    /// Returns the value of a header, which is empty if the header is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(found, _)| found == name);
        found.map_or("", |(_, value)| value)
    }

    pub(crate) fn into_body(self) -> impl Read {
        self.body
    }

    pub(crate) fn text(mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        text
    }

    /// Returns the text of a stream, up to and including the first event of this name.
    #[track_caller]
    pub(crate) fn text_through(mut self, event: &str) -> String {
        let start = Instant::now();
        let mut text = String::new();
        loop {
            assert!(start.elapsed() < HANG, "no {event} has come");
            let lines = block(&mut self.body);
            assert!(!lines.is_empty(), "the stream has ended before {event}");
            text += &(lines.join("\n") + "\n\n");
            let name = lines.iter().find_map(|line| line.strip_prefix("event:"));
            if name.map(str::trim) == Some(event) {
                return text;
            }
        }
    }

    #[track_caller]
    pub(crate) fn refuses(self, status: u16, error: &str) {
        assert_eq!(self.status, status, "{error}");
        assert_eq!(self.header("content-type"), "application/json");
        let body = parse(&self.text());
        assert_eq!(body["error"], error);
        assert!(body["message"].is_string(), "{body}");
    }

    #[track_caller]
    pub(crate) fn events(self, known: Known) -> Events {
        assert_eq!(self.status, 200);
        assert!(self.header("content-type").starts_with("text/event-stream"));
        let body = self.body;
        Events { body, known }
    }
}

/// The name, the id and the data of an event. The id is `-` if it is missing, and `''` if it is empty.
pub(crate) type Event = (String, String, Value);

pub(crate) struct Events {
    body: BufReader<TcpStream>,
    known: Known,
}

impl Events {
    /// Waits for the next known event. Heartbeats may come at any time, and count only if `wanted` is `progress`.
    #[track_caller]
    pub(crate) fn event(&mut self, wanted: &str) -> Event {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < HANG, "no {wanted} has come");
            let lines = block(&mut self.body);
            assert!(!lines.is_empty(), "the stream has ended before {wanted}");
            let field = |name| Some(lines.iter().find_map(|it| it.strip_prefix(name))?.trim());
            let (Some(name), Some(data)) = (field("event:"), field("data:")) else {
                continue;
            };
            let id = field("id:").map_or("-", |id| if id.is_empty() { "''" } else { id });
            if let Some(data) = keep_known(self.known, name, parse(data))
                && (name != "progress" || wanted == name)
            {
                return (name.to_owned(), id.to_owned(), data);
            }
        }
    }

    /// Compares the next events with the lines of `expected`, each of the form `NAME ID DATA`.
    #[track_caller]
    pub(crate) fn has(&mut self, expected: &str) {
        for line in expected.trim().lines() {
            let (name, rest) = line.trim().split_once(' ').unwrap();
            let (id, data) = rest.split_once(' ').unwrap();
            assert_eq!(self.event(name), (name.into(), id.into(), parse(data)));
        }
    }
}

/// The events of the protocol that a client without further parameters gets.
pub(crate) const ALL_EVENTS: Known = &[
    (
        "hello",
        "version epoch revision heartbeat state lineage keys",
    ),
    ("reset", "reason"),
    ("state", "entries"),
    ("entries[]", "key key64 value value64 revision"),
    ("ready", "revision"),
    ("changes", "revision changes more"),
    ("changes[]", "key key64 value value64 prev prev64"),
    ("lagged", "first last heals"),
    ("progress", "revision"),
    ("end", "reason"),
];

/// Opens a stream that must succeed.
#[track_caller]
pub(crate) fn open_stream(address: &str, query: &str, headers: &[&str]) -> Events {
    send(address, &format!("GET /v1/watch?{query}"), headers, "").events(ALL_EVENTS)
}
