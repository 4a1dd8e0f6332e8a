//! Commands that write files, killed before each system call that changes one.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kvwatch_etcd::wire::etcdserverpb::DefragmentRequest;
use kvwatch_tests::etcd::Client;

use super::{SERVER, fail, run, stopped_store, text};

/// The calls that change files. Processors differ in which of a group they have.
const CALLS: [&str; 9] = [
    "?mkdir,mkdirat",
    "openat",
    "write",
    "pwrite64",
    "ftruncate",
    "fsync",
    "fdatasync",
    "?rename,?renameat,renameat2",
    "?unlink,unlinkat",
];

/// The `nth` call of a kind.
#[derive(Clone, Copy, Debug)]
struct Step {
    call: &'static str,
    nth: usize,
}

impl Step {
    /// Starts our program, which is killed when it makes this step on one of `paths`.
    fn spawn(self, paths: &[PathBuf], arguments: &[&str]) -> Child {
        let Self { call, nth } = self;
        let mut strace = Command::new("strace");
        // With -D, the child is the program itself.
        strace.args(["-D", "-f", "-o", "/dev/null"]);
        strace.arg(format!("--trace={call}"));
        strace.arg(format!("--inject={call}:signal=KILL:when={nth}"));
        strace.args(paths.iter().flat_map(|path| ["-P", text(path)]));
        strace.arg(SERVER).args(arguments);
        let child = strace.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        child.expect("this test needs strace: apt-get install strace")
    }

    /// Runs a command, and returns whether it was killed.
    fn kills(self, paths: &[PathBuf], arguments: &[&str]) -> bool {
        let output = self.spawn(paths, arguments).wait_with_output().unwrap();
        let is_killed = output.status.signal() == Some(9);
        assert!(is_killed || output.status.success(), "{self:?}: {output:?}");
        is_killed
    }

    /// Serves `store` until `request` is answered, and kills the server. Returns whether it was killed earlier.
    async fn kills_server(
        self,
        paths: &[PathBuf],
        store: &Path,
        request: impl AsyncFn(Client) -> bool,
    ) -> bool {
        let mut server = self.spawn(paths, &["--data", text(store), "--listen", "127.0.0.1:0"]);
        let mut line = String::new();
        let mut output = BufReader::new(server.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let is_answered = match line.trim().strip_prefix("listening on ") {
            Some(address) => request(Client::connect(address).await).await,
            None => false,
        };
        server.kill().unwrap();
        assert_eq!(server.wait().unwrap().signal(), Some(9), "{self:?}");
        !is_answered
    }
}

/// Makes an attempt for each step, which returns whether there was such a step. Of many calls of one kind it
/// takes a sample, or all with `KILLS=all`. Returns the number of kills.
async fn at_each_step(mut attempt: impl AsyncFnMut(Step) -> bool) -> usize {
    let takes_all = std::env::var_os("KILLS").is_some();
    let mut kills = 0;
    for call in CALLS {
        let mut nth = 1;
        while attempt(Step { call, nth }).await {
            kills += 1;
            nth += if takes_all || nth < 8 { 1 } else { nth / 2 };
        }
    }
    eprintln!("{kills} kills");
    kills
}

/// A store's directory and the files that it can have.
fn paths_of(store: &Path) -> Vec<PathBuf> {
    let names = ["kvwatch.redb", "kvwatch.journal", "kvwatch.redb.part"];
    let files = names.map(|name| store.join(name));
    files.into_iter().chain([store.to_owned()]).collect()
}

/// Starts a server. Returns the revision that it serves, or the reason why it refuses.
async fn revision_of(store: &Path) -> Result<i64, String> {
    let mut server = Command::new(SERVER);
    server.args(["--data", text(store), "--listen", "127.0.0.1:0"]);
    let server = server.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut server = server.spawn().unwrap();
    let mut line = String::new();
    let mut output = BufReader::new(server.stdout.take().unwrap());
    output.read_line(&mut line).unwrap();
    let revision = match line.trim().strip_prefix("listening on ") {
        Some(address) => Client::connect(address).await.revision().await.ok(),
        None => None,
    };
    server.kill().unwrap();
    let errors = server.wait_with_output().unwrap().stderr;
    revision.ok_or_else(|| String::from_utf8_lossy(&errors).into_owned())
}

#[tokio::test]
async fn killed_restores_are_refused_and_can_be_repeated() {
    let server = stopped_store(20).await;
    let [snapshot, store] = ["snapshot", "restored"].map(|it| server.store().with_file_name(it));
    run(&["backup", "--data", text(&server.store()), text(&snapshot)]);
    let restore = [
        "restore",
        text(&snapshot),
        "--data",
        text(&store),
        "--bump-revision=0",
    ];
    let paths = [paths_of(&store), vec![snapshot.clone()]].concat();
    let kills = at_each_step(async |step| {
        drop(fs::remove_dir_all(&store));
        let is_killed = step.kills(&paths, &restore);
        if fs::read_dir(&store).map_or(0, Iterator::count) == 0 {
            // It had not begun to read the snapshot.
            assert!(step.nth <= 3 && is_killed, "{step:?}");
            return true;
        }
        if let Err(refused) = revision_of(&store).await {
            assert!(refused.contains("restore` again"), "{step:?}: {refused}");
            // A second attempt that is killed, and one that fails, leave the refusal.
            if step.kills(&paths, &restore) && !store.join("kvwatch.redb").exists() {
                fail(&["restore", "/dev/null", "--data", text(&store)]);
                assert!(revision_of(&store).await.is_err(), "{step:?}");
                run(&restore);
            }
        }
        assert_eq!(revision_of(&store).await, Ok(21), "{step:?}");
        is_killed
    });
    assert!(kills.await > 15);
}

#[tokio::test]
async fn killed_backups_leave_one_whole_snapshot() {
    let server = stopped_store(20).await;
    let store = server.store();
    let [snapshot, part] = ["snapshot", "snapshot.part"].map(|it| store.with_file_name(it));
    let backup = ["backup", "--data", text(&store), text(&snapshot)];
    run(&backup);
    let new = fs::read(&snapshot).unwrap();
    let files = || [0, 1].map(|nth| fs::read(&paths_of(&store)[nth]).unwrap());
    let before = files();
    let folder = store.parent().unwrap().to_owned();
    let paths = [
        paths_of(&store),
        vec![snapshot.clone(), part.clone(), folder],
    ]
    .concat();
    let kills = at_each_step(async |step| {
        fs::write(&snapshot, "old").unwrap();
        let is_killed = step.kills(&paths, &backup);
        let found = fs::read(&snapshot).unwrap();
        assert!(found == new || (is_killed && found == b"old"), "{step:?}");
        assert!(is_killed || !part.exists(), "{step:?}");
        is_killed
    });
    assert!(kills.await > 5);
    assert!(files() == before);
}

#[tokio::test]
async fn killed_first_starts_can_be_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let kills = at_each_step(async |step| {
        drop(fs::remove_dir_all(&store));
        let paths = paths_of(&store);
        let is_killed = step.kills_server(&paths, &store, async |_| true).await;
        assert_eq!(revision_of(&store).await, Ok(1), "{step:?}");
        is_killed
    });
    assert!(kills.await > 15);
}

#[tokio::test]
async fn killed_defragmentations_lose_nothing() {
    let server = stopped_store(20).await;
    let store = server.store();
    let copy = [store.join("kvwatch.redb.copy")];
    let defragment = async |client: Client| {
        client.put("key0", "in the journal").await.unwrap();
        let mut maintenance = client.maintenance();
        maintenance.defragment(DefragmentRequest {}).await.is_ok()
    };
    let mut revision = 21;
    let kills = at_each_step(async |step| {
        let is_killed = step.kills_server(&copy, &store, defragment).await;
        // Only the removal of an earlier copy comes before the put.
        revision += i64::from(!(step.call.contains("unlink") && step.nth == 1));
        assert_eq!(revision_of(&store).await, Ok(revision), "{step:?}");
        assert!(!copy[0].exists(), "{step:?}");
        is_killed
    });
    assert!(kills.await > 15);
    let versions = format!("20 keys, {} versions", revision - 1);
    assert!(run(&["check", text(&store)]).contains(&versions));
}
