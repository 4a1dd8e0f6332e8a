//! What operators set and probe: access rules, certificates, etcd's settings and health checks.

mod access;
mod certificates;
mod files;
mod health;

use std::fs;
use std::process::{Command, Stdio};

use kvwatch_tests::etcd::{ServerProcess, free_port};
use kvwatch_tests::eventually;
use tempfile::NamedTempFile;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// The status of a response, and its headers and body. The status is 0 if there is no response.
fn curl(url: &str, arguments: &[&str]) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["-sik", "--max-time", "60", "-w", "\n%{http_code}", url]);
    let output = curl.args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let (response, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), response.to_owned())
}

/// The log of a server.
struct Log(NamedTempFile);

impl Log {
    fn of_server(arguments: &[&str]) -> (ServerProcess, Self) {
        let log = NamedTempFile::new().unwrap();
        let script = format!(r#"exec "$0" "$@" 2>>'{}'"#, log.path().display());
        let line = [&["-c", &script, PROGRAM], arguments].concat();
        (ServerProcess::start("sh", &line), Self(log))
    }

    fn wait_for(&self, text: &str) {
        let has_text = || fs::read_to_string(&self.0).unwrap().contains(text);
        eventually(text, has_text);
    }
}

/// Starts the server in a new directory and on a free port, and stops it again. Returns its
/// log: as an error if it does not start.
fn start(arguments: &[&str], variables: &[(&str, &str)]) -> Result<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let [output, log] = ["output", "log"].map(|name| directory.path().join(name));
    let mut server = Command::new(PROGRAM)
        .args(["--listen", "127.0.0.1:0"])
        .args(arguments)
        .envs(variables.iter().copied())
        .current_dir(&directory)
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output).unwrap())
        .stderr(fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let listens = || {
        fs::read_to_string(&output)
            .unwrap()
            .contains("listening on")
    };
    eventually("the server listens or ends", || {
        listens() || server.try_wait().unwrap().is_some()
    });
    drop(server.kill());
    server.wait().unwrap();
    let log = fs::read_to_string(log).unwrap();
    if listens() { Ok(log) } else { Err(log) }
}
