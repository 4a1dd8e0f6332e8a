//! The examples of one page.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::program;

/// The page must be read at a glance.
const MAX_LINES: usize = 80;

/// Runs an example until it ends, and returns what it prints.
fn run(example: &str) -> String {
    let done = Command::new(program(example)).output().unwrap();
    let out = String::from_utf8(done.stdout).unwrap();
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{example}: {out}{error}");
    out
}

#[test]
fn each_example_is_one_page_and_needs_no_other() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|end| end != "rs") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let lines = text.lines().count();
        assert!(lines <= MAX_LINES, "{}: {lines} lines", path.display());
        let is_alone = !text.contains("\nmod ") && !text.contains("kvwatch_examples");
        assert!(is_alone, "{} uses another file", path.display());
    }
}

#[test]
fn hello_prints_what_it_watches() {
    assert_eq!(
        run("hello"),
        "Put { revision: 1, key: \"app/port\", value: \"80\" }\n\
         Delete { revision: 3, key: \"app/port\" }\n"
    );
}

#[test]
fn watchers_receive_in_threads_and_in_the_tasks_of_each_runtime() {
    let out = run("blocking");
    assert!(out.starts_with("job/1 with") && out.ends_with("the watcher was closed\n"));
    let out = run("tokio");
    assert!(out.ends_with("value: \"84\" }\nthe stream has ended\n"));
    assert_eq!(
        run("async_std"),
        "Err(Timeout)\nPut { revision: 1, key: \"app/port\", value: \"80\" }\nthe stream has ended\n"
    );
}

#[test]
fn own_store_continues_its_revisions_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    for revision in [2, 4] {
        let mut command = Command::new(program("own_store"));
        let done = command
            .arg(directory.path().join("store"))
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8(done.stdout).unwrap(),
            format!("the mirror has 1 key at revision {revision}\n")
        );
    }
}

#[test]
fn workers_share_the_events_of_a_watch() {
    let out = run("flume");
    for job in 1..=100 {
        let done = format!(" does job/{job}\n");
        assert_eq!(out.matches(&done).count(), 1, "{out}");
    }
}

#[test]
fn mirrors_show_the_state() {
    let out = run("mirror");
    assert!(
        out.starts_with("config/greeting = Hello\nconfig/limit = 100\n"),
        "{out}"
    );
    let out = run("typed");
    assert!(out.contains("server/a is at 10.0.0.1:80\nserver/b is wrong: missing field `port`"));
}

#[test]
fn controller_scales_what_the_store_says() {
    assert!(run("controller").contains("deploy/mail: 1 workers\n"));
}

#[test]
fn index_lists_every_example() {
    let index = include_str!("../README.md");
    let manifests = [
        include_str!("../Cargo.toml"),
        include_str!("../basics/Cargo.toml"),
        include_str!("../quickstart/Cargo.toml"),
    ];
    for entry in manifests.concat().split("[[example]]\nname = \"").skip(1) {
        let (name, _) = entry.split_once('"').unwrap();
        assert!(index.contains(&format!("--example {name}")), "{name}");
    }
}

#[cfg(feature = "metrics")]
#[test]
fn metrics_are_printed_for_prometheus() {
    let out = run("metrics");
    assert!(
        out.contains("kvwatch_events_published_total{hub=\"settings\"} 10\n"),
        "{out}"
    );
}

/// The programs that go on until they are killed.
#[cfg(all(feature = "etcd", feature = "web"))]
mod servers {
    use std::io::{self, BufRead, BufReader, Write};
    use std::net::{TcpListener, TcpStream};
    use std::process::{Child, Command, Stdio};
    use std::thread;
    use std::time::{Duration, Instant};

    use crate::program;

    /// Killed when it is dropped.
    struct Server(Child);

    impl Server {
        fn start(example: &str, address: &str) -> Self {
            let mut command = Command::new(program(example));
            let command = command.arg(address).stdout(Stdio::piped());
            Self(command.spawn().unwrap())
        }
    }

    impl Drop for Server {
        fn drop(&mut self) {
            // It may have ended by itself.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    /// The ids of the next events, after `last` if it is given.
    fn ids(address: &str, last: Option<&str>, count: usize) -> Vec<String> {
        let mut stream = TcpStream::connect(address).unwrap();
        let last = last.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
        write!(
            stream,
            "GET /v1/watch?prefix=clock/ HTTP/1.1\r\nHost: {address}\r\n{last}\r\n"
        )
        .unwrap();
        let lines = BufReader::new(stream).lines().map(|line| line.unwrap());
        let ids = lines.filter_map(|line| line.strip_prefix("id: ").map(str::to_owned));
        ids.take(count).collect()
    }

    #[test]
    fn browser_goes_on_after_the_last_event_that_it_has_seen() {
        let mut server = Server::start("sse", "127.0.0.1:0");
        let mut out = BufReader::new(server.0.stdout.take().unwrap());
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        let address = line.trim().strip_prefix("listening on http://").unwrap();

        let first = ids(address, None, 3);
        let next = ids(address, Some(&first[0]), 3);
        assert_eq!(first, next);
    }

    /// Linux gives no port below 32,768 to connections, so this one stays free. Each test has its own `base`.
    fn free_address(base: u16) -> String {
        let mut ports = base + std::process::id() as u16 % 4_000..;
        let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
        format!("127.0.0.1:{}", ports.find(is_free).unwrap())
    }

    fn etcdctl(address: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3");
        // The server may still be starting.
        let patient = ["--dial-timeout=60s", "--command-timeout=60s"];
        command.args(["--endpoints", address]).args(patient);
        command.args(arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn output(mut command: Command) -> String {
        let done = command.output().unwrap();
        String::from_utf8(done.stdout).unwrap() + &String::from_utf8(done.stderr).unwrap()
    }

    fn lines(program: &mut Server, count: usize) -> Vec<String> {
        let lines = BufReader::new(program.0.stdout.as_mut().unwrap()).lines();
        lines.take(count).map(Result::unwrap).collect()
    }

    /// Restarts an example three times, each time under a watch that has got an event. `write` causes an event.
    fn assert_restarts_end_watches(example: &str, address: &str, write: impl Fn()) {
        let mut server = Server::start(example, address);
        for _ in 0..3 {
            let mut watch = etcdctl(address, &["watch", "--prefix", "app/"]);
            let mut watch = Server(watch.spawn().unwrap());
            let stdout = BufReader::new(watch.0.stdout.take().unwrap());
            let (sender, printed) = flume::unbounded();
            thread::spawn(move || stdout.lines().try_for_each(|line| sender.send(line)));
            until("the watch gets an event", || {
                write();
                !printed.is_empty()
            });
            drop(server);
            // A process that another test starts may hold the listener for a moment.
            until("the port is free", || TcpStream::connect(address).is_err());
            server = Server::start(example, address);
            until("the watch ends", || watch.0.try_wait().unwrap().is_some());
            let error = io::read_to_string(watch.0.stderr.take().unwrap()).unwrap();
            assert!(error.contains("has been compacted"), "{error}");
        }
    }

    fn until(what: &str, mut condition: impl FnMut() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !condition() {
            assert!(Instant::now() < deadline, "never happened: {what}");
            thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn task_and_etcdctl_watch_one_apply_loop() {
        let address = free_address(25_000);
        let mut server = Server::start("grpc", &address);
        let printed = lines(&mut server, 1).remove(0);
        let first: u64 = printed.split([' ', ',']).nth(3).unwrap().parse().unwrap();
        let expected =
            format!(r#"Put {{ revision: {first}, key: "app/index", value: "{first}" }}"#);
        assert_eq!(printed, expected);
        let mut watch = etcdctl(&address, &["watch", "app/index", &format!("--rev={first}")]);
        let watched = lines(&mut Server(watch.spawn().unwrap()), 6).join(" ");
        let second = first + 2;
        assert_eq!(
            watched,
            format!("PUT app/index {first} PUT app/index {second}")
        );
    }

    #[test]
    fn restarts_of_the_apply_loop_end_watches() {
        assert_restarts_end_watches("grpc", &free_address(10_000), || {});
    }

    #[test]
    fn map_is_served_to_the_clients_of_etcd() {
        let address = free_address(20_000);
        let _server = Server::start("etcd_serve", &address);
        let etcdctl = |arguments: &[&str]| output(etcdctl(&address, arguments));
        assert_eq!(etcdctl(&["put", "app/port", "80"]), "OK\n");
        assert_eq!(etcdctl(&["put", "app/host", "a"]), "OK\n");
        assert_eq!(etcdctl(&["del", "app/port"]), "1\n");
        assert_eq!(etcdctl(&["get", "--prefix", "app/"]), "app/host\na\n");
        assert!(etcdctl(&["get", "--rev", "2", "app/host"]).contains("compacted"));
    }

    #[test]
    fn restarts_of_the_map_end_watches() {
        let address = free_address(15_000);
        let write = || assert_eq!(output(etcdctl(&address, &["put", "app/a", "1"])), "OK\n");
        assert_restarts_end_watches("etcd_serve", &address, write);
    }
}

#[test]
fn source_prints_the_state_that_its_guide_shows() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "port=80\n").unwrap();
    let mut command = Command::new(program("source"));
    let mut source = command
        .arg(file.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let line = BufReader::new(source.stdout.take().unwrap()).lines().next();
    source.kill().unwrap();
    source.wait().unwrap();
    let line = line.unwrap().unwrap();
    let guide = include_str!("../../docs/library/writing-a-source.md");
    assert!(guide.contains(&format!("-- settings\n{line}\n")), "{line}");
}
