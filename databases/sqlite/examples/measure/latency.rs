//! The time from a commit to its event.

use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvwatch_sqlite::{RowKey, Watched, table};

use crate::database::{INSERT, Result, connect, create, run_role};

const EVENTS: i64 = 2_000;
/// Between two commits, so that each is alone.
const PAUSE: Duration = Duration::from_millis(2);
const QUIET_EVENTS: i64 = 50;
/// Long enough for the follower to become idle.
const QUIET: Duration = Duration::from_millis(500);

/// Nanoseconds since 1970, which all processes share.
fn now() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_nanos().try_into().unwrap_or(i64::MAX))
}

pub(crate) fn latency(directory: &Path) -> Result<()> {
    println!("\nfrom the end of a lone commit to its event, in µs, of {EVENTS} commits\n");
    println!("| way | p50 | p99 |\n| --- | ---: | ---: |");
    show("`Driver::begin`, in process", in_process(directory, true)?);
    show(
        "another connection and `Driver::notify`, in process",
        in_process(directory, false)?,
    );
    show("another process", across(directory, EVENTS, PAUSE)?);
    let after_quiet = across(directory, QUIET_EVENTS, QUIET)?;
    show(
        &format!("another process, after {QUIET:?} of quiet ({QUIET_EVENTS} commits)"),
        after_quiet,
    );
    show(
        "an update hook and a channel, in process",
        update_hook(directory)?,
    );
    show(
        "polling the table every 10 ms, another process",
        polling(directory)?,
    );
    Ok(())
}

fn show(way: &str, mut latencies: Vec<i64>) {
    latencies.sort_unstable();
    let at = |part: usize| latencies[(latencies.len() - 1) * part / 100] as f64 / 1e3;
    println!("| {way} | {:.0} | {:.0} |", at(50), at(99));
}

/// The differences of two columns of times.
fn between(committed: &[i64], received: &[i64]) -> Vec<i64> {
    let pairs = committed.iter().zip(received);
    pairs
        .map(|(committed, received)| (received - committed).max(0))
        .collect()
}

/// The time at which each of the first rows has arrived.
fn receive(mut watcher: kvwatch::Watcher, events: i64) -> Vec<i64> {
    let receive = |id: i64| {
        let event = watcher.recv().expect("the driver runs");
        let now = now();
        assert_eq!(event.key_bytes(), RowKey::new("t").column(id).to_bytes());
        now
    };
    (0..events).map(receive).collect()
}

fn in_process(directory: &Path, is_driven: bool) -> Result<Vec<i64>> {
    let (mut connection, path) = create(directory.join(format!("in-process-{is_driven}.db")))?;
    let (hub, driver) = Watched::open(&path)?.table("t")?.spawn()?;
    let watcher = hub.watch(table("t"))?;
    let receiving = thread::spawn(|| receive(watcher, EVENTS));
    let mut committed = Vec::new();
    for id in 0..EVENTS {
        if is_driven {
            let transaction = driver.begin(&mut connection)?;
            transaction.prepare_cached(INSERT)?.execute([id, id])?;
            transaction.commit()?;
            committed.push(now());
        } else {
            connection.prepare_cached(INSERT)?.execute([id, id])?;
            committed.push(now());
            driver.notify();
        }
        thread::sleep(PAUSE);
    }
    Ok(between(
        &committed,
        &receiving.join().expect("it does not panic"),
    ))
}

/// The other process: commits rows, and prints when.
pub(crate) fn write_events(path: &Path, events: i64, pause: Duration) -> Result<()> {
    let connection = connect(path)?;
    let mut insert = connection.prepare(INSERT)?;
    let mut committed = Vec::new();
    for id in 0..events {
        // Not in step with whoever polls.
        thread::sleep(pause.mul_f64(1.0 + fastrand::f64()));
        insert.execute([id, id])?;
        committed.push(now());
    }
    committed.iter().for_each(|time| println!("{time}"));
    Ok(())
}

fn spawn_writer(path: &Path, events: i64, pause: Duration) -> Result<Child> {
    let arguments = [&*events.to_string(), &*pause.as_millis().to_string()];
    Ok(run_role("--write", path, &arguments)
        .stdout(Stdio::piped())
        .spawn()?)
}

fn read_times(writer: Child) -> Result<Vec<i64>> {
    let output = String::from_utf8(writer.wait_with_output()?.stdout)?;
    Ok(output
        .lines()
        .map(str::parse)
        .collect::<std::result::Result<_, _>>()?)
}

fn across(directory: &Path, events: i64, pause: Duration) -> Result<Vec<i64>> {
    let (_, path) = create(directory.join(format!("across-{events}.db")))?;
    let (hub, _driver) = Watched::open(&path)?.table("t")?.spawn()?;
    let watcher = hub.watch(table("t"))?;
    let writer = spawn_writer(&path, events, pause)?;
    let received = receive(watcher, events);
    Ok(between(&read_times(writer)?, &received))
}

fn update_hook(directory: &Path) -> Result<Vec<i64>> {
    let (mut connection, _) = create(directory.join("hook.db"))?;
    let (events, receiver) = mpsc::channel();
    let receiving = thread::spawn(move || receiver.iter().map(|_: i64| now()).collect::<Vec<_>>());
    let (changed, changes) = mpsc::channel();
    connection.update_hook(Some(move |_, _: &str, _: &str, row| _ = changed.send(row)))?;
    let mut committed = Vec::new();
    for id in 0..EVENTS {
        connection.prepare_cached(INSERT)?.execute([id, id])?;
        committed.push(now());
        changes.try_iter().try_for_each(|row| events.send(row))?;
        thread::sleep(PAUSE);
    }
    drop(events);
    Ok(between(
        &committed,
        &receiving.join().expect("it does not panic"),
    ))
}

fn polling(directory: &Path) -> Result<Vec<i64>> {
    let (connection, path) = create(directory.join("polling.db"))?;
    let writer = spawn_writer(&path, EVENTS, PAUSE)?;
    let mut received = Vec::new();
    let mut poll = connection.prepare("SELECT id FROM t WHERE id >= ?1 ORDER BY id")?;
    while (received.len() as i64) < EVENTS {
        let mut rows = poll.query([received.len() as i64])?;
        while rows.next()?.is_some() {
            received.push(now());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(between(&read_times(writer)?, &received))
}
