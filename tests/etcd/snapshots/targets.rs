//! Where `backup` writes, and what long commands show.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, symlink};
use std::process::Command;

use super::{SERVER, fail, run, run_server, stopped_store, text};

#[tokio::test]
async fn backups_never_replace_files_of_a_store() {
    let (server, other) = (stopped_store(3).await, stopped_store(1).await);
    let store = server.store();
    let beside = |name| store.with_file_name(name);
    symlink(&store, beside("link")).unwrap();
    symlink(store.join("kvwatch.redb"), beside("snapshot.part")).unwrap();
    // The journal is on another disk.
    fs::rename(store.join("kvwatch.journal"), beside("moved")).unwrap();
    symlink(beside("moved"), store.join("kvwatch.journal")).unwrap();
    for (target, said) in [
        (store.join("kvwatch.redb"), "a file of a store"),
        (store.join("kvwatch.journal"), "a file of a store"),
        (store.join("kvwatch.redb.copy"), "a file of a store"),
        (beside("link/../store/kvwatch.redb"), "a file of a store"),
        (beside("moved"), "a file of a store"),
        (other.store().join("kvwatch.redb"), "a file of a store"),
        (beside("snapshot"), "is in the way"),
        (store.clone(), "not a file or a pipe"),
    ] {
        let refused = fail(&["backup", "--data", text(&store), text(&target)]);
        assert!(refused.contains(said), "{refused}");
    }
    assert!(run(&["check", text(&store)]).contains("3 keys"));
    assert!(run(&["check", text(&other.store())]).contains("1 keys"));
}

#[tokio::test]
async fn backups_write_into_pipes() {
    let server = stopped_store(3).await;
    let store = server.store();
    let [file, pipe, link] = ["file", "pipe", "link"].map(|name| store.with_file_name(name));
    let back_up = |target| run_server(&["backup", "--data", text(&store), text(target)]);
    assert!(back_up(&file).status.success());
    let snapshot = fs::read(&file).unwrap();

    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let reading = std::thread::spawn({
        let pipe = pipe.clone();
        move || fs::read(pipe).unwrap()
    });
    assert!(back_up(&pipe).status.success());
    assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
    assert!(reading.join().unwrap() == snapshot);

    symlink("/dev/stdout", &link).unwrap();
    assert!(back_up(&link).stdout == snapshot);
    assert!(back_up("-".as_ref()).stdout == snapshot);
    assert!(fail(&["check", text(&pipe)]).contains("to a file first"));
    let mut redirected = Command::new(SERVER);
    redirected.args(["backup", "--data", text(&store), text(&link)]);
    let output = redirected.stdout(File::create(&file).unwrap()).output();
    assert!(output.unwrap().status.success());
    assert!(link.is_symlink() && fs::read(&file).unwrap() == snapshot);
}

#[tokio::test]
async fn restore_never_overwrites_its_snapshot() {
    let server = stopped_store(3).await;
    let (store, new) = (server.store(), tempfile::tempdir().unwrap());
    let file = new.path().join("kvwatch.redb.part");
    run(&["backup", "--data", text(&store), text(&file)]);
    let refused = fail(&["restore", text(&file), "--data", text(new.path())]);
    assert!(run(&["check", text(&file)]).contains("3 keys"));
    assert!(refused.contains("move the snapshot"), "{refused}");
}

#[tokio::test]
async fn two_commands_never_write_one_file() {
    let server = stopped_store(3).await;
    let store = server.store();
    let [file, part, new] = ["file", "file.part", "new"].map(|name| store.with_file_name(name));
    let backup = ["backup", "--data", text(&store), text(&file)];
    run(&backup);
    let held = File::create(&part).unwrap();
    held.lock().unwrap();
    assert!(fail(&backup).contains("another backup"));
    assert!(part.exists());
    fs::create_dir(&new).unwrap();
    let held = File::open(&new).unwrap();
    held.lock().unwrap();
    assert!(fail(&["restore", text(&file), "--data", text(&new)]).contains("another restore"));
}

#[tokio::test]
async fn progress_is_shown_only_on_terminals() {
    let server = stopped_store(3).await;
    let paths = ["store", "file", "new"].map(|name| server.store().with_file_name(name));
    let [store, file, new] = paths.each_ref().map(|path| text(path));
    for (arguments, step) in [
        (
            &["backup", "--data", store, file][..],
            "writing the snapshot: ",
        ),
        (&["check", file], "reading the snapshot: "),
        (&["scrub", "--data", store], "verifying the records: "),
        (&["restore", file, "--data", new], "restoring the keys: "),
    ] {
        let line = format!("'{SERVER}' {}", arguments.join(" "));
        let mut terminal = Command::new("script");
        let output = terminal.args(["-qec", &line, "/dev/null"]).output();
        let shown = String::from_utf8(output.expect("util-linux has it").stdout).unwrap();
        assert!(shown.contains(step), "{shown}");
        assert!(!run_server(arguments).stderr.contains(&b'\r'));
    }
}
