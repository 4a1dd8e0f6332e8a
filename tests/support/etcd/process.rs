//! Servers as processes, which end with the test.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::Certificates;

/// A port of this process's own. Linux gives none below 32,768 to connections, so it stays free while
/// a server restarts.
#[must_use]
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(97);
    std::iter::repeat_with(|| first.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)))
        .map(|number| 20_000 + (number % 12_000) as u16)
        .find(|port| can_bind(*port))
        .expect("the ports do not end")
}

/// The probe must not listen. A process that another thread starts keeps the socket until its `exec`. A client could
/// connect to it instead of its server, and would then get a reset.
fn can_bind(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("a socket option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// A folder in memory if possible: etcd's syncs to disk would take most of a comparison's time.
pub(super) fn scratch() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        tempfile::tempdir_in(memory).expect("a folder")
    } else {
        tempfile::tempdir().expect("a folder")
    }
}

/// A running `kvwatch-server`.
#[derive(Debug)]
pub struct ServerProcess {
    /// The program and its arguments.
    line: Vec<String>,
    /// The proxy's own user at etcd, `NAME:PASSWORD`.
    upstream_user: Option<String>,
    folder: TempDir,
    address: String,
    child: Child,
}

impl ServerProcess {
    /// Starts `program`, the test's `env!("CARGO_BIN_EXE_server")`.
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    pub fn start(program: &str, arguments: &[&str]) -> Self {
        let folder = scratch();
        let store = folder.path().join("store");
        let store = store.to_str().expect("a plain path");
        let line = [&[program][..], arguments, &["--data", store]].concat();
        Self::start_in(folder, &line, None)
    }

    /// Starts `program` as a proxy in front of the members with these URLs.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start_proxy(program: &str, members: &[String], arguments: &[&str]) -> Self {
        let members = members.join(",");
        let line = [&[program, "--upstream", &members], arguments].concat();
        Self::start_in(scratch(), &line, None)
    }

    /// The same with a user at etcd, `NAME:PASSWORD`.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start_proxy_as(user: &str, program: &str, member: &str, arguments: &[&str]) -> Self {
        let line = [&[program, "--upstream", member], arguments].concat();
        Self::start_in(scratch(), &line, Some(user.to_owned()))
    }

    /// Starts a program with these arguments, and an address to listen on.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start_line(line: &[&str]) -> Self {
        Self::start_in(scratch(), line, None)
    }

    fn start_in(folder: TempDir, line: &[&str], upstream_user: Option<String>) -> Self {
        let listen = format!("127.0.0.1:{}", free_port());
        let line = [line, &["--listen", &listen]].concat();
        let line: Vec<String> = line.into_iter().map(str::to_owned).collect();
        let (child, address) = spawn(command(&line, upstream_user.as_deref()));
        Self {
            line,
            upstream_user,
            folder,
            address,
            child,
        }
    }

    /// Starts `program` with its log in a file, or a device, and with SIGXFSZ ignored: a write beyond
    /// the limit of [`limit_files`](Self::limit_files) then fails as on a full disk.
    ///
    /// # Panics
    /// If the server does not start.
    #[must_use]
    pub fn start_with_log(program: &str, log: &Path) -> Self {
        let log = log.display();
        let script = format!(r#"trap '' XFSZ; exec "$0" "$@" 2>>'{log}'"#);
        Self::start("sh", &["-c", &script, program])
    }

    /// The number of its open descriptors.
    ///
    /// # Panics
    /// If the process has ended.
    #[must_use]
    pub fn descriptors(&self) -> usize {
        let open = std::fs::read_dir(format!("/proc/{}/fd", self.pid()));
        open.expect("it runs").count()
    }

    /// The address of the server, which a restart keeps.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The id of the process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// A figure of its memory from Linux, in bytes: `VmRSS` now, `VmHWM` at its peak.
    ///
    /// # Panics
    /// If the process has ended, or Linux has no such figure.
    #[must_use]
    pub fn memory(&self, figure: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()));
        let status = status.expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix(figure));
        let line = line.expect("Linux has the figure");
        let kilobytes = line.trim_matches(|letter: char| !letter.is_ascii_digit());
        1024 * kilobytes.parse::<u64>().expect("a number")
    }

    /// Starts `VmHWM` anew.
    ///
    /// # Panics
    /// If the process has ended.
    pub fn reset_peak(&self) {
        let reset = std::fs::write(format!("/proc/{}/clear_refs", self.pid()), "5");
        reset.expect("it was started here");
    }

    /// Sends SIGKILL.
    ///
    /// # Panics
    /// If the process cannot be killed.
    pub fn kill(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it was started here");
    }

    /// The folder of its store.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.folder.path().join("store")
    }

    /// Sends SIGTERM, and waits for the end.
    ///
    /// # Panics
    /// If the process has ended before.
    pub fn terminate(&mut self) -> ExitStatus {
        let pid = self.pid().to_string();
        let sent = Command::new("kill").arg(&pid).status();
        assert!(sent.expect("there is a kill").success(), "it had ended");
        self.child.wait().expect("it was started here")
    }

    /// Limits the length of the files that it writes, in bytes.
    ///
    /// # Panics
    /// If the process has ended.
    pub fn limit_files(&self, bytes: &str) {
        let mut prlimit = Command::new("prlimit");
        prlimit.args(["--pid", &self.pid().to_string()]);
        let limited = prlimit.arg(format!("--fsize={bytes}:unlimited")).status();
        assert!(limited.expect("util-linux has it").success());
    }

    /// Starts the server again, which must refuse to start, and returns what it says.
    ///
    /// # Panics
    /// If it starts.
    #[must_use]
    pub fn fail_to_restart(&self) -> String {
        let output = self.command().output();
        let output = output.expect("the program starts");
        assert!(!output.status.success(), "it served");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Starts the server again, with one more argument for this and later starts.
    pub fn restart_with(&mut self, argument: &str) {
        self.line.push(argument.to_owned());
        self.restart();
    }

    /// Starts the server again, on the same folder and address.
    pub fn restart(&mut self) {
        self.child = spawn(self.command()).0;
    }

    fn command(&self) -> Command {
        command(&self.line, self.upstream_user.as_deref())
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn command(line: &[String], upstream_user: Option<&str>) -> Command {
    let mut command = Command::new(&line[0]);
    command.args(&line[1..]);
    command.envs(upstream_user.map(|user| ("KVWATCH_UPSTREAM_USER", user)));
    command
}

fn spawn(mut command: Command) -> (Child, String) {
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    super::capture_log(&mut child);
    let stdout = child.stdout.take().expect("it is piped");
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line).expect("text");
    let address = line.trim().strip_prefix("listening on ");
    let address = address.unwrap_or_else(|| panic!("the server printed {line:?}"));
    (child, address.to_owned())
}

/// Starts a member of etcd: its name, its URLs for clients and for other members, and the members of
/// the cluster as `--initial-cluster` takes them. Its data and its log are in `folder`.
pub(super) fn start_member(
    folder: &Path,
    name: &str,
    [clients, peers]: [&str; 2],
    cluster: &str,
    arguments: &[&str],
) -> Child {
    let log = File::create(folder.join(format!("{name}.log"))).expect("a file");
    let started = Command::new("etcd")
        .arg("--data-dir")
        .arg(folder.join(name))
        .args(["--name", name])
        .args(["--listen-client-urls", clients])
        .args(["--advertise-client-urls", clients])
        .args(["--listen-peer-urls", peers])
        .args(["--initial-advertise-peer-urls", peers])
        .args(["--initial-cluster", cluster])
        .args(["--logger", "zap", "--log-level", "error"])
        .args(arguments)
        .stdout(log.try_clone().expect("a file"))
        .stderr(log)
        .spawn();
    started.unwrap_or_else(|error| {
        panic!("this test needs etcd: apt-get install etcd-server ({error})")
    })
}

/// A running etcd.
#[derive(Debug)]
pub struct EtcdProcess {
    address: String,
    scheme: &'static str,
    child: Child,
    _folder: TempDir,
}

impl EtcdProcess {
    /// Starts etcd.
    ///
    /// # Panics
    /// If etcd is not installed. Debian's package is `etcd-server`.
    #[must_use]
    pub fn start() -> Self {
        Self::start_with("http", &[])
    }

    /// Starts etcd so that it takes no more than this many bytes.
    ///
    /// # Panics
    /// If etcd is not installed.
    #[must_use]
    pub fn start_with_quota(bytes: &str) -> Self {
        Self::start_with("http", &["--quota-backend-bytes", bytes])
    }

    /// Starts etcd so that it demands a certificate of its clients.
    ///
    /// # Panics
    /// If etcd is not installed.
    #[must_use]
    pub fn start_tls(certificates: &Certificates) -> Self {
        let [cert, key, ca] =
            ["server.pem", "server.key", "ca.pem"].map(|name| certificates.path(name));
        let files = ["--cert-file", cert, "--key-file", key];
        let clients = ["--trusted-ca-file", ca, "--client-cert-auth"];
        Self::start_with("https", &[&files[..], &clients].concat())
    }

    /// Restores a snapshot with etcd's own tool, and starts etcd on it.
    ///
    /// # Panics
    /// If etcd is not installed, or refuses the snapshot.
    #[must_use]
    pub fn restore(snapshot: &Path) -> Self {
        let restore = |folder: &Path, peers: &str| {
            let cluster = format!("default={peers}");
            let snapshot = snapshot.to_str().expect("a plain path");
            let data = folder.join("default");
            let data = data.to_str().expect("a plain path");
            let restore = ["snapshot", "restore", snapshot, "--data-dir", data];
            let member = ["--initial-cluster", &cluster];
            let peers = ["--initial-advertise-peer-urls", peers];
            let _log = Etcdctl::new("").run(&[&restore[..], &member, &peers].concat());
        };
        Self::start_after("http", &[], restore)
    }

    /// Starts etcd with further arguments. The scheme is that of its URLs.
    ///
    /// # Panics
    /// If etcd is not installed.
    #[must_use]
    pub fn start_with(scheme: &'static str, arguments: &[&str]) -> Self {
        Self::start_after(scheme, arguments, |_, _| {})
    }

    /// Starts etcd once its folder is prepared, which takes the folder above it and the URL for members.
    fn start_after(
        scheme: &'static str,
        arguments: &[&str],
        prepare: impl FnOnce(&Path, &str),
    ) -> Self {
        let folder = scratch();
        let address = format!("127.0.0.1:{}", free_port());
        let url = format!("{scheme}://{address}");
        let peers = format!("http://127.0.0.1:{}", free_port());
        let cluster = format!("default={peers}");
        prepare(folder.path(), &peers);
        let child = start_member(
            folder.path(),
            "default",
            [&url, &peers],
            &cluster,
            arguments,
        );
        Self {
            address,
            scheme,
            child,
            _folder: folder,
        }
    }

    /// The address of the server.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The same as a URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    /// One of the figures that etcd tells at `/metrics`.
    ///
    /// # Panics
    /// If etcd does not answer, or has no such figure.
    #[must_use]
    pub fn metric(&self, name: &str) -> u64 {
        metric(&self.address, name)
    }
}

pub(super) fn metric(address: &str, name: &str) -> u64 {
    let mut connection = TcpStream::connect(address).expect("it serves");
    // An answer to HTTP/1.0 is not cut into chunks.
    let request = b"GET /metrics HTTP/1.0\r\n\r\n";
    connection.write_all(request).expect("it reads");
    let mut answer = String::new();
    connection.read_to_string(&mut answer).expect("text");
    let mut lines = answer.lines().filter_map(|line| line.split_once(' '));
    let figure = lines.find(|line| line.0 == name).expect("etcd has it").1;
    figure.parse().expect("a number")
}

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// etcd's command-line client, for one server.
#[derive(Clone, Debug)]
pub struct Etcdctl {
    address: String,
    options: Vec<String>,
}

impl Etcdctl {
    /// A client of the server at this address.
    #[must_use]
    pub fn new(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            options: Vec::new(),
        }
    }

    /// Adds arguments in front of every command.
    #[must_use]
    pub fn with(mut self, arguments: &[&str]) -> Self {
        self.options
            .extend(arguments.iter().map(|&text| text.to_owned()));
        self
    }

    /// A command that is not started yet.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={}", self.address))
            // The machine may be busy, and the server starting. Later options replace these.
            .args(["--dial-timeout=60s", "--command-timeout=60s"])
            .args(&self.options)
            .args(arguments);
        command
    }

    /// Runs a command to its end.
    ///
    /// # Panics
    /// If etcdctl is not installed. Debian's package is `etcd-client`.
    #[must_use]
    pub fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments)
            .output()
            .unwrap_or_else(|error| missing(&error))
    }

    /// The output of a command.
    ///
    /// # Panics
    /// If the command fails.
    #[must_use]
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The error output of a command.
    ///
    /// # Panics
    /// If the command succeeds.
    #[must_use]
    pub fn fail(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert!(!output.status.success(), "{arguments:?} should fail");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// The output of a command with this input.
    ///
    /// # Panics
    /// If the command cannot be run.
    #[must_use]
    pub fn feed(&self, arguments: &[&str], input: &str) -> String {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| missing(&error));
        let mut stdin = child.stdin.take().expect("it is piped");
        stdin.write_all(input.as_bytes()).expect("it reads");
        drop(stdin);
        let output = child.wait_with_output().expect("it ends");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

fn missing<T>(error: &std::io::Error) -> T {
    panic!("this test needs etcdctl: apt-get install etcd-client ({error})")
}
