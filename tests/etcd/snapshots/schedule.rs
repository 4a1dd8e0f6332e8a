//! The manual's scheduled backups, as printed.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use kvwatch_tests::etcd::{Etcdctl, ServerProcess};
use tempfile::TempDir;

use super::{SERVER, restore, text};

const PAGE: &str = include_str!("../../../docs/etcd/reference/backups.md");

/// The page's text between two marks.
fn printed(after: &str, before: &str) -> &'static str {
    let rest = PAGE.split_once(after).unwrap().1;
    rest.split_once(before).unwrap().0
}

fn write_script(path: &Path, body: &str) {
    // A child of another test could inherit an open file from this process, and make the script busy.
    let mut writer = Command::new("sh");
    writer.args([
        "-c",
        r#"printf '#!/bin/sh\n%s' "$1" > "$0""#,
        text(path),
        body,
    ]);
    assert!(writer.status().unwrap().success());
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

struct Cron {
    server: ServerProcess,
    programs: TempDir,
    directory: TempDir,
}

impl Cron {
    /// Starts with seven backups of this year.
    fn start(year: u32) -> Self {
        let cron = Self {
            server: ServerProcess::start(SERVER, &[]),
            programs: TempDir::new().unwrap(),
            directory: TempDir::new().unwrap(),
        };
        let programs = cron.programs.path();
        write_script(
            &programs.join("kvwatch-backup"),
            printed("#!/bin/sh\n", "```"),
        );
        symlink(SERVER, programs.join("kvwatch-server")).unwrap();
        for day in 1..=7 {
            let name = format!("snapshot-{year}010{day}T000000Z.db");
            File::create(cron.directory.path().join(name)).unwrap();
        }
        cron
    }

    /// Runs the crontab's line, and returns the mail.
    fn run(&self) -> String {
        self.run_within("60s")
    }

    fn run_within(&self, timeout: &str) -> String {
        let line = printed("0 * * * * ", "\n")
            .replace("/var/backups/kvwatch/hourly", text(self.directory.path()));
        let output = Command::new("sh")
            .args(["-c", &line])
            .env(
                "PATH",
                format!("{}:{}", text(self.programs.path()), env!("PATH")),
            )
            .env("ETCDCTL_ENDPOINTS", self.server.address())
            .env("ETCDCTL_COMMAND_TIMEOUT", timeout)
            .env("ETCDCTL_DIAL_TIMEOUT", timeout)
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn files(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(&self.directory)
            .unwrap()
            .map(|file| file.unwrap().path());
        let mut files: Vec<_> = files.filter(|file| !file.ends_with(".lock")).collect();
        files.sort();
        files
    }
}

fn contents(server: &ServerProcess) -> String {
    Etcdctl::new(server.address()).run(&["get", "", "--prefix"])
}

#[test]
fn keeps_seven_backups_through_a_bad_day() {
    let mut cron = Cron::start(2001);
    let etcdctl = Etcdctl::new(cron.server.address());
    for write in ["put a 1", "put b 1", "put a 2", "del b"] {
        _ = etcdctl.run(&Vec::from_iter(write.split(' ')));
    }
    let old = cron.files();

    cron.server.kill();
    assert!(cron.run_within("1s").contains("the backup failed"));
    cron.server.restart();

    let lock = File::create(cron.directory.path().join(".lock")).unwrap();
    lock.lock().unwrap();
    assert!(cron.run().contains("another backup is running"));
    lock.unlock().unwrap();

    let stand_in = cron.programs.path().join("etcdctl");
    let after_saving = |fault| {
        let script = format!("PATH=${{PATH#*:}} etcdctl \"$@\"; [ $1 != snapshot ] || {fault}");
        write_script(&stand_in, &script);
        cron.run()
    };
    assert!(after_saving("truncate -s -100 $3").contains("take another one"));
    assert_eq!(cron.files(), old);
    assert!(after_saving("kill -9 $PPID").contains("the backup failed"));
    fs::remove_file(stand_in).unwrap();

    assert_eq!(cron.run(), "");
    let mut kept = cron.files();
    let newest = kept.pop().unwrap();
    assert_eq!(kept, old[1..]);
    assert_eq!(contents(&restore(&newest)), contents(&cron.server));
}

#[test]
fn backups_of_a_wrong_clock_displace_no_others() {
    let cron = Cron::start(2999);
    File::create(cron.directory.path().join("snapshot-20010101T000000Z.db")).unwrap();
    let old = cron.files();
    assert_eq!(cron.run(), "");
    let mut kept = cron.files();
    kept.remove(1);
    assert_eq!(kept, old);
}
