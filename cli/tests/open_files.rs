//! `kvwatch serve` with more clients than its limit of open files.

#![cfg(target_os = "linux")]

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kvwatch_sqlite::rusqlite::Connection;
use tempfile::TempDir;

/// Only a test that fails waits this long.
const HANG: Duration = Duration::from_secs(120);

type Stream = BufReader<TcpStream>;

struct Server {
    process: Child,
    address: String,
    database: Connection,
    directory: TempDir,
}

impl Server {
    /// Serves a table in the read-only mode. `limit` is `SOFT:HARD`.
    fn start(limit: &str) -> Self {
        kvwatch_http::raise_open_file_limit().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let database = Connection::open(directory.path().join("app.db")).unwrap();
        database.busy_timeout(HANG).unwrap();
        let create = "CREATE TABLE settings(name TEXT PRIMARY KEY)";
        database.execute_batch(create).unwrap();
        let mut process = Command::new("prlimit")
            .args([&format!("--nofile={limit}"), env!("CARGO_BIN_EXE_kvwatch")])
            .args("serve app.db --table settings --listen 127.0.0.1:0".split(' '))
            .current_dir(&directory)
            .stdout(Stdio::piped())
            .stderr(File::create(directory.path().join("log")).unwrap())
            .spawn()
            .expect("prlimit: apt-get install util-linux");
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let line = output.next().unwrap().unwrap();
        Self {
            process,
            address: line.split('/').nth(2).unwrap().to_owned(),
            database,
            directory,
        }
    }

    /// Returns the streams of the clients that are served. All others must get status 503.
    fn watch(&self, clients: usize) -> Vec<Stream> {
        let request = |_| {
            let mut socket = TcpStream::connect(&self.address).unwrap();
            socket.set_read_timeout(Some(HANG)).unwrap();
            // A refused connection may be closed already.
            let _ = socket.write_all(b"GET /v1/watch HTTP/1.0\r\n\r\n");
            BufReader::new(socket)
        };
        let mut streams: Vec<_> = (0..clients).map(request).collect();
        streams.retain_mut(|stream| {
            let status = line_with(stream, "HTTP/");
            assert!(status.contains(" 200 ") || status.contains(" 503 "));
            status.contains(" 200 ")
        });
        streams
    }

    fn assert_delivers(&self, streams: &mut [Stream], name: &str) {
        let insert = "INSERT INTO settings VALUES(?)";
        self.database.execute(insert, [name]).unwrap();
        for stream in streams {
            line_with(stream, &format!("settings/{name}"));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Gives up after a few heartbeats.
fn line_with(stream: &mut Stream, text: &str) -> String {
    let mut lines = stream.lines().map(Result::unwrap).take(50);
    lines.find(|line| line.contains(text)).expect(text)
}

#[test]
fn raises_its_soft_limit() {
    let server = Server::start("128:1024");
    let mut streams = server.watch(400);
    assert_eq!(streams.len(), 400);
    server.assert_delivers(&mut streams, "first");
}

#[test]
fn refuses_clients_beyond_its_hard_limit() {
    let server = Server::start("1024:1024");
    let mut streams = server.watch(2_000);
    assert!((750..832).contains(&streams.len()), "{}", streams.len());
    server.assert_delivers(&mut streams, "first");
    server.assert_delivers(&mut streams, "second");
    let log = fs::read_to_string(server.directory.path().join("log")).unwrap();
    let warnings = log.matches("limit of open files").count();
    assert!((1..100).contains(&warnings), "{log}");
}
