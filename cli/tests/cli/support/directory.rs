//! A directory in which the command runs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use kvwatch_sqlite::rusqlite::Connection;
use tempfile::TempDir;

use super::archive::unpack;
use super::process::{HANG, Running, exit_status};

pub(crate) const KVWATCH: &str = env!("CARGO_BIN_EXE_kvwatch");

pub(crate) struct Directory {
    path: PathBuf,
    _root: TempDir,
}

impl Directory {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        Self { path, _root: root }
    }

    /// Returns a copy of one directory in the data of a release.
    pub(crate) fn sample(release: &str, name: &str) -> Self {
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/formats/samples");
        let root = unpack(&releases.join(release).join("data.tar.gz"));
        let path = root.path().join(name);
        Self { path, _root: root }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Saves a text as Windows PowerShell does.
    pub(crate) fn write_utf16(&self, name: &str, text: &str) {
        let text = format!("\u{feff}{text}\n").replace('\n', "\r\n");
        let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(self.path(name), bytes).unwrap();
    }

    /// Runs statements on `app.db`, as another program.
    pub(crate) fn sql(&self, statements: &str) {
        self.connect().execute_batch(statements).unwrap();
    }

    /// Returns the first column of a query on `app.db`.
    pub(crate) fn query(&self, query: &str) -> Vec<String> {
        let connection = self.connect();
        let mut statement = connection.prepare(query).unwrap();
        let rows = statement.query_map([], |row| row.get(0)).unwrap();
        rows.map(Result::unwrap).collect()
    }

    fn connect(&self) -> Connection {
        let connection = Connection::open(self.path("app.db")).unwrap();
        connection.busy_timeout(HANG).unwrap();
        connection
    }

    /// Returns the objects in `app.db` and the files beside it that belong to kvwatch.
    pub(crate) fn traces(&self) -> Vec<String> {
        let mut names = self.query("SELECT name FROM sqlite_master");
        let files = fs::read_dir(&self.path).unwrap();
        names.extend(files.map(|file| file.unwrap().file_name().into_string().unwrap()));
        names.retain(|name| name.contains("kvwatch"));
        names
    }

    /// Prepares a program, without the credentials of whoever runs the tests.
    pub(crate) fn program(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.current_dir(&self.path).stdin(Stdio::null());
        command
    }

    /// Prepares Node, if version 20 or newer is installed. As in `make js`, only CI requires it.
    pub(crate) fn node(&self) -> Option<Command> {
        let check = "process.exit(parseInt(process.versions.node) >= 20 ? 0 : 1)";
        let status = self.program("node").args(["-e", check]).status();
        if !status.is_ok_and(|status| status.success()) {
            assert!(std::env::var_os("CI").is_none(), "CI needs Node 20");
            eprintln!("the JavaScript is not checked: install Node 20 or newer");
            return None;
        }
        Some(self.program("node"))
    }

    /// Prepares `kvwatch` with the words of a line. As in a shell, the line may start with `NAME=value`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.program(KVWATCH);
        let mut words = line.split_whitespace().peekable();
        while let Some(setting) = words.next_if(|word| word.contains('=')) {
            command.envs(setting.split_once('='));
        }
        command.args(words.map(|word| if word == "''" { "" } else { word }));
        command
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let done = self.command(line).output().unwrap();
        let error = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "kvwatch {line}: {error}");
        String::from_utf8(done.stdout).unwrap()
    }

    /// Returns the exit status of a command that must end by itself.
    #[track_caller]
    pub(crate) fn status(&self, line: &str) -> Option<i32> {
        exit_status(&mut Running::start(&mut self.command(line)))
    }

    /// Starts `serve` on a free port, and returns it with its address.
    #[track_caller]
    pub(crate) fn serve(&self, line: &str) -> (Running, String) {
        let mut server = Running::start(self.command(line).args(["--listen", "127.0.0.1:0"]));
        let line = server.prints("listening on ");
        let address = line.strip_prefix("listening on http://").unwrap();
        (server, address.strip_suffix('/').unwrap().to_owned())
    }
}
