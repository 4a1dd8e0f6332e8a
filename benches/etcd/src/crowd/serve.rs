//! A crowd of clients of `kvwatch serve`, on a SQLite file with triggers.

use std::fmt;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use futures::future::try_join_all;
use rusqlite::Connection;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::reading::{self, CHANGES, KEYS, Live, Reading, until_idle};
use crate::AnyError;
use crate::server::{self, Folder, Server};

const SCHEMA: &str = "PRAGMA journal_mode = WAL; CREATE TABLE t(id INTEGER PRIMARY KEY, n, text)";
/// Writes `?2` rows from `?1` on. Each has 64 bytes of text, and counts its changes.
const WRITE: &str = "WITH RECURSIVE ids(id) AS (SELECT ?1 UNION ALL SELECT id + 1 FROM ids LIMIT ?2) \
    INSERT INTO t SELECT id, 1, hex(zeroblob(32)) FROM ids WHERE true ON CONFLICT DO UPDATE SET n = n + 1";
/// The keys of rows sort as text, so all ids have six digits.
const FIRST_ID: usize = 100_000;
const LIVE_ID: usize = 0;

#[derive(Clone, Copy, Debug)]
pub(super) enum Backlog {
    /// The server ran during the writes.
    ManyRevisions,
    /// Changes that no follower has seen become one revision.
    OneRevision,
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ManyRevisions => "2,000 revisions",
            Self::OneRevision => "one revision",
        })
    }
}

pub(super) struct Database {
    server: Server,
    path: PathBuf,
    /// The bookmark before the first change.
    start: String,
}

impl Database {
    async fn serve(program: &Path) -> Result<Self, AnyError> {
        let folder = Folder::Memory.make(Path::new(""))?;
        let path = folder.path().join("app.db");
        Connection::open(&path)?.execute_batch(SCHEMA)?;
        let mut install = Command::new(program);
        install.arg("install").arg(&path).args(["--table", "t"]);
        if !install.output()?.status.success() {
            return Err(format!("{install:?} has failed").into());
        }
        let server = server::start_serve(folder, program, &path).await?;
        let start = Stream::open(server.address, "").await?.next("id:").await?;
        Ok(Self {
            server,
            path,
            start,
        })
    }

    pub(super) async fn fill(program: &Path, backlog: Backlog) -> Result<Self, AnyError> {
        let mut database = Self::serve(program).await?;
        let connection = Connection::open(&database.path)?;
        let mut revisions = match backlog {
            Backlog::ManyRevisions => Some(Stream::open(database.server.address, "").await?),
            Backlog::OneRevision => database.server.kill().map(|()| None)?,
        };
        for first in (0..CHANGES).step_by(100) {
            connection.execute(WRITE, [(FIRST_ID + first % KEYS) as i64, 100])?;
            if let Some(revisions) = &mut revisions {
                revisions.next("id:").await?;
            }
        }
        Ok(database)
    }

    pub(super) async fn resume(&mut self, clients: usize) -> Result<Reading, AnyError> {
        self.server.restart().await?;
        let (address, path) = (self.server.address, self.path.clone());
        Stream::open(address, "state=true&key=t/none")
            .await?
            .next("event: ready")
            .await?;
        until_idle(&self.server).await?;
        let live = async move || {
            let stream = Stream::open(address, &format!("key=t/{LIVE_ID}")).await?;
            Ok(Writer(Connection::open(path)?, stream))
        };
        let client = |number: usize| {
            let query = format!(
                "state=true&key=t/{}&after={}",
                FIRST_ID + number,
                self.start
            );
            async move {
                let mut stream = Stream::open(address, &query).await?;
                let last = format!(r#"\"n\":{},"#, CHANGES / KEYS);
                while !stream.next("data:").await?.contains(&last) {}
                Ok(stream)
            }
        };
        reading::measure(&self.server, live, (0..clients).map(client)).await
    }
}

/// The lines of a response.
struct Stream(tokio::io::Lines<tokio::io::BufReader<TcpStream>>);

impl Stream {
    async fn open(address: SocketAddr, query: &str) -> Result<Self, AnyError> {
        let mut socket = TcpStream::connect(address).await?;
        // HTTP/1.0 has no chunks, which could split a line.
        let request = format!("GET /v1/watch?{query} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        socket.write_all(request.as_bytes()).await?;
        let mut stream = Self(tokio::io::BufReader::new(socket).lines());
        stream.next("event: hello").await?;
        Ok(stream)
    }

    /// The rest of the next line that starts with `start`.
    async fn next(&mut self, start: &str) -> Result<String, AnyError> {
        loop {
            let line = self.0.next_line().await?.ok_or("a stream has ended")?;
            if let Some(rest) = line.strip_prefix(start) {
                return Ok(rest.trim().to_owned());
            }
            if matches!(&*line, "event: reset" | "event: lagged") {
                return Err("a client has missed changes".into());
            }
        }
    }
}

struct Writer(Connection, Stream);

impl Live for Writer {
    async fn round_trip(&mut self) -> Result<(), AnyError> {
        self.0.execute(WRITE, [LIVE_ID as i64, 1])?;
        self.1.next("event: changes").await.map(drop)
    }
}

/// The server's peak memory in MiB, while clients resume before a large revision and do not read.
pub(super) async fn peak_memory(program: &Path, clients: usize) -> Result<f64, AnyError> {
    let Database {
        mut server,
        path,
        start,
    } = Database::serve(program).await?;
    server.kill()?;
    Connection::open(path)?.execute(WRITE, [FIRST_ID as i64, 300_000])?;
    // The first start publishes the revision. After the second, only the log has it.
    for _ in 0..2 {
        server.restart().await?;
        Stream::open(server.address, "state=true&key=t/none")
            .await?
            .next("event: ready")
            .await?;
        until_idle(&server).await?;
    }
    let client = async |number| {
        let query = format!("from=t/{}&to=t/9&after={start}", FIRST_ID + number);
        let mut stream = Stream::open(server.address, &query).await?;
        stream.next("event: changes").await.map(|_| stream)
    };
    let _streams = try_join_all((0..clients).map(client)).await?;
    until_idle(&server).await?;
    server.peak_mib()
}

/// Kills the server five times under 10,000 clients of the JavaScript module. Each misses two changes per restart.
pub(super) async fn restarts(program: &Path) -> Result<(), AnyError> {
    let Database {
        mut server, path, ..
    } = Database::serve(program).await?;
    let connection = Connection::open(path)?;
    let mut node = Command::new("node")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/crowd.mjs"))
        .arg(format!("http://{}", server.address))
        .args([FIRST_ID, KEYS].map(|it| it.to_string()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| format!("node: {error}: install Node 20 or newer"))?;
    let mut lines = BufReader::new(node.stdout.take().ok_or("no pipe")?).lines();
    let mut until_all_have =
        |changes: usize| match lines.find(|it| it.as_deref().ok() == Some(&changes.to_string())) {
            Some(_) => Ok(()),
            None => Err("a client was reset, or has missed a change"),
        };
    until_all_have(0)?;
    println!(
        "\n| restart under {KEYS} JavaScript clients | all caught up, s | CPU s |\n| --- | --- | --- |"
    );
    for restart in 1..=5 {
        server.kill()?;
        for _ in 0..2 {
            connection.execute(WRITE, [FIRST_ID as i64, KEYS as i64])?;
        }
        let start = Instant::now();
        server.restart().await?;
        until_all_have(2 * restart)?;
        let (time, cpu) = (start.elapsed().as_secs_f64(), server.processor_time()?);
        println!("| {restart} | {time:.1} | {cpu:.2} |");
    }
    // Closes its input, which ends it.
    node.wait()?;
    println!("\nNo client was reset.");
    Ok(())
}
