//! Child processes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// A wait that takes longer than this fails its test.
pub(crate) const HANG: Duration = Duration::from_secs(60);

/// A program that is killed when this is dropped, and the lines that it prints.
pub(crate) struct Running {
    pub(crate) process: Child,
    lines: Receiver<String>,
    /// Holds its log. Also its working directory, unless the command names one.
    directory: TempDir,
}

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        if command.get_current_dir().is_none() {
            command.current_dir(directory.path());
        }
        command.stderr(File::create(directory.path().join("log")).unwrap());
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let out = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            let mut lines = out.lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        Self {
            process,
            lines,
            directory,
        }
    }

    /// Returns the standard error so far.
    pub(crate) fn log(&self) -> String {
        let log = fs::read(self.directory.path().join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Waits for a line with this text.
    #[track_caller]
    pub(crate) fn prints(&mut self, text: &str) -> String {
        let deadline = Instant::now() + HANG;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) if line.contains(text) => return line,
                Ok(_) => {}
                Err(error) => panic!("it has printed no line with {text:?}: {error}"),
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
        // The test harness shows it if the test fails.
        eprint!("{}", self.log());
    }
}

/// Polls until `check` returns a value.
#[track_caller]
pub(crate) fn eventually<T>(mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start.elapsed() < HANG, "the condition never held");
        thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub(crate) fn exit_status(running: &mut Running) -> Option<i32> {
    eventually(|| running.process.try_wait().unwrap()).code()
}

/// Sends a signal, such as `TERM`, and returns the exit status.
#[track_caller]
pub(crate) fn stop(running: &mut Running, name: &str) -> Option<i32> {
    signal(running, name);
    exit_status(running)
}

/// Sends a signal, such as `USR1`.
#[track_caller]
pub(crate) fn signal(running: &Running, name: &str) {
    let kill = format!("kill -{name} {}", running.process.id());
    let sent = Command::new("sh").args(["-c", &kill]).status();
    assert!(sent.unwrap().success());
}
