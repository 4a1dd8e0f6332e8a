//! The program as operators start it: with etcd's flags, variables and files, under systemd.

use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};

use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Certificates, Etcdctl, capture_log};
use tempfile::TempDir;

/// A server that ends with the test, and the address that it listens on.
struct Program(Child, String);

impl Program {
    fn start(command: &mut Command) -> Self {
        let mut program = Self::start_keeping_log(command);
        capture_log(&mut program.0);
        program
    }

    fn start_keeping_log(command: &mut Command) -> Self {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut line = String::new();
        let output = child.stdout.take().unwrap();
        BufReader::new(output).read_line(&mut line).unwrap();
        let is_json = command.get_args().any(|argument| argument == "JSON");
        let line = if is_json { message(&line) } else { line };
        let address = line.trim().strip_prefix("listening on ");
        let address = address.unwrap_or_else(|| panic!("it printed {line:?}"));
        Self(child, address.to_owned())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The message of a line in JSON.
fn message(line: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).expect(line);
    assert!(line["timestamp"].is_string() && line["level"].is_string());
    line["message"].as_str().unwrap().to_owned()
}

fn server() -> Command {
    Command::new(env!("CARGO_BIN_EXE_server"))
}

fn folder() -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("store").to_str().unwrap().to_owned();
    (folder, data)
}

/// All flags of the static pod that kubeadm writes for one machine.
#[test]
fn starts_with_the_command_line_of_kubeadm() {
    let certificates = Certificates::new();
    let path = |name| certificates.path(name).to_owned();
    let (_folder, data) = folder();
    let flags = [
        ("advertise-client-urls", "https://127.0.0.1:2379".to_owned()),
        ("cert-file", path("server.pem")),
        ("client-cert-auth", "true".to_owned()),
        ("data-dir", data),
        ("feature-gates", "InitialCorruptCheck=true".to_owned()),
        (
            "initial-advertise-peer-urls",
            "https://127.0.0.1:2380".to_owned(),
        ),
        ("initial-cluster", "node=https://127.0.0.1:2380".to_owned()),
        ("key-file", path("server.key")),
        (
            "listen-client-urls",
            "https://127.0.0.1:0,https://127.0.0.1:0".to_owned(),
        ),
        ("listen-metrics-urls", "http://127.0.0.1:0".to_owned()),
        ("listen-peer-urls", "https://127.0.0.1:2380".to_owned()),
        ("name", "node".to_owned()),
        ("peer-cert-file", path("server.pem")),
        ("peer-client-cert-auth", "true".to_owned()),
        ("peer-key-file", path("server.key")),
        ("peer-trusted-ca-file", path("ca.pem")),
        ("snapshot-count", "10000".to_owned()),
        ("trusted-ca-file", path("ca.pem")),
        ("watch-progress-notify-interval", "5s".to_owned()),
    ];
    let flags = flags.map(|(name, value)| format!("--{name}={value}"));
    let program = Program::start(server().args(flags));
    assert!(program.1.starts_with("https://"), "{}", program.1);
    let [cert, key, ca] =
        ["client.pem", "client.key", "ca.pem"].map(|name| certificates.path(name));
    let options = ["--cert", cert, "--key", key, "--cacert", ca];
    let etcdctl = Etcdctl::new(&program.1).with(&options);
    assert!(etcdctl.run(&["member", "list"]).contains(" node,"));
    let _healthy = etcdctl.run(&["endpoint", "health"]);
}

#[test]
fn tells_systemd_when_it_is_ready() {
    let (folder, data) = folder();
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(HANG)).unwrap();
    let mut command = server();
    command
        .env("NOTIFY_SOCKET", &path)
        .env("ETCD_DATA_DIR", data)
        .env("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:0");
    let _program = Program::start(&mut command);
    let mut state = [0; 64];
    let length = socket.recv(&mut state).unwrap();
    assert_eq!(&state[..length], b"READY=1\n");
}

#[test]
fn logs_in_json_what_has_no_effect() {
    let (_folder, data) = folder();
    let mut command = server();
    command
        .args([
            "--log-format",
            "JSON",
            "--listen=127.0.0.1:0",
            "--snapshot-count=5",
        ])
        .arg(format!("-data-dir={data}"));
    let mut program = Program::start_keeping_log(&mut command);
    let mut line = String::new();
    let log = program.0.stderr.take().unwrap();
    BufReader::new(log).read_line(&mut line).unwrap();
    assert!(
        line.starts_with('{') && line.contains("--snapshot-count have no effect"),
        "{line}"
    );
}

#[test]
fn reports_a_failed_start_in_json() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut command = server();
    command.args(["--log-format=json", "--listen=127.0.0.1:0", "--data"]);
    let failed = command.arg(file.path()).output().unwrap();
    let log = String::from_utf8(failed.stderr).unwrap();
    let last = message(log.lines().next_back().unwrap());
    assert!(last.starts_with("kvwatch-server: "), "{log}");
}
