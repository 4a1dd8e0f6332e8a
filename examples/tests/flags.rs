//! The feature flags: several writers, and a browser that resumes after the server was killed.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use crate::program;

/// Killed when it is dropped.
struct Server {
    program: Child,
    address: String,
}

impl Server {
    fn start(example: &str, file: &Path) -> Self {
        let mut command = Command::new(program(example));
        let command = command.arg(file).arg("127.0.0.1:0");
        let mut program = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut out = BufReader::new(program.stdout.take().unwrap());
        out.read_line(&mut line).unwrap();
        let address = line.trim().strip_prefix("listening on http://").unwrap();
        let address = address.to_owned();
        Self { program, address }
    }

    fn set(&self, flag: &str, value: &str) {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let (address, length) = (&self.address, value.len());
        let head = format!("PUT /flags/{flag} HTTP/1.1\r\nHost: {address}\r\nConnection: close");
        write!(stream, "{head}\r\nContent-Length: {length}\r\n\r\n{value}").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains("set at revision"), "{answer}");
    }

    /// The lines of a watch, after `last` if it is given.
    fn follow(&self, last: Option<&str>) -> impl Iterator<Item = String> + use<> {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let last = last.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
        // HTTP/1.0 has no chunks, whose lengths would stand between the lines.
        let head = "GET /v1/watch?prefix=flags/&state=true HTTP/1.0\r\nHost: localhost";
        write!(stream, "{head}\r\n{last}\r\n").unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    }
}

/// Reads up to the end of the next event with this name, and returns its id and all that was read.
fn read_until(lines: &mut impl Iterator<Item = String>, name: &str) -> (String, String) {
    let before: String = lines
        .take_while(|line| *line != format!("event: {name}"))
        .collect();
    let event: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let id = event.iter().find_map(|line| line.strip_prefix("id: "));
    (id.unwrap().to_owned(), before + &event.concat())
}

impl Drop for Server {
    fn drop(&mut self) {
        self.program.kill().unwrap();
        self.program.wait().unwrap();
    }
}

fn resumes_after_a_kill(example: &str) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("flags");
    let server = Server::start(example, &file);
    thread::scope(|scope| {
        for flag in ["a", "b", "c", "d"] {
            scope.spawn(|| server.set(flag, "on"));
        }
    });
    let mut browser = server.follow(None);
    let (mut id, mut received) = read_until(&mut browser, "ready");
    // The state may be older than the last write.
    while received.matches("flags/").count() < 4 {
        let (next, changes) = read_until(&mut browser, "changes");
        (id, received) = (next, received + &changes);
    }
    server.set("b", "off");
    drop(server);

    let server = Server::start(example, &file);
    server.set("c", "off");
    let mut browser = server.follow(Some(&id));
    for key in ["flags/b", "flags/c"] {
        let (_, received) = read_until(&mut browser, "changes");
        let is_only = received.matches("flags/").count() == 1;
        assert!(
            is_only && received.contains(key) && received.contains("off"),
            "{received}"
        );
    }
}

#[test]
fn browser_resumes_flags_on_redb() {
    resumes_after_a_kill("flags_redb");
}

#[cfg(feature = "sqlite")]
#[test]
fn browser_resumes_flags_on_sqlite() {
    resumes_after_a_kill("flags_sqlite");
}
