//! Restarts, backups and retention.

mod recovery;

use std::fs;
use std::time::Instant;

use kvwatch::{Bookmark, EndReason, RecvError, Subscription, WatchError, WatchOptions};
use kvwatch_sqlite::{Error, Retention, RowEvent, SqlitePositions, table};

use super::*;

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v)";

fn insert(connection: &Connection, ids: std::ops::RangeInclusive<i64>) {
    for id in ids {
        let insert = "INSERT INTO t VALUES(?1, 0)";
        connection.execute(insert, [id]).unwrap();
    }
}

#[test]
fn subscriptions_go_on_after_a_restart() {
    let database = Database::new(SCHEMA);
    let writer = database.connect();
    let open = |hub: &Hub| {
        let positions = SqlitePositions::open(&database.path).unwrap();
        Subscription::open(hub, "worker", table("t"), WatchOptions::new(), positions).unwrap()
    };
    let (hub, driver) = database.watch(&["t"]);
    let mut worker = open(&hub);
    insert(&writer, 1..=2);
    driver.notify();
    assert_eq!(worker.recv().unwrap().key(), "t/1");
    // A revision may have both rows, and is acknowledged as a whole.
    assert_eq!(worker.recv().unwrap().key(), "t/2");
    worker.ack().unwrap();
    drop((worker, driver, hub));
    // Nobody follows these.
    insert(&writer, 3..=4);
    let (hub, _driver) = database.watch(&[]);
    let mut worker = open(&hub);
    insert(&writer, 5..=5);
    for id in 3..=5 {
        assert_eq!(worker.recv_timeout(HANG).unwrap().key(), format!("t/{id}"));
    }
}

#[test]
fn followers_share_an_epoch_until_the_last_one_ends() {
    let database = Database::new(SCHEMA);
    let (first, first_driver) = database.watch(&["t"]);
    let (second, second_driver) = database.watch(&[]);
    assert_eq!(first.epoch(), second.epoch());
    drop(first_driver);
    let (third, third_driver) = database.watch(&[]);
    assert_eq!(third.epoch(), first.epoch());
    drop((second_driver, third_driver));
    // A program that another test starts holds copies of this process' locks until it runs.
    let deadline = Instant::now() + HANG;
    let (fourth, _driver) = loop {
        let (fourth, driver) = database.watch(&[]);
        if fourth.epoch() != first.epoch() {
            break (fourth, driver);
        }
        assert!(Instant::now() < deadline, "the epoch goes on");
    };
    assert!(
        fourth
            .lineage()
            .to_string()
            .starts_with(&format!("{:x}-", first.epoch()))
    );
}

#[test]
fn refuses_bookmarks_from_after_a_backup() {
    let database = Database::new(SCHEMA);
    let writer = database.connect();
    let (hub, driver) = database.watch(&["t"]);
    let mut watcher = hub.watch(table("t")).unwrap();
    insert(&writer, 1..=1);
    watcher.recv().unwrap();
    let old = watcher.bookmark();
    let backup = database.path.with_extension("backup");
    writer
        .execute("VACUUM INTO ?1", [backup.to_str().unwrap()])
        .unwrap();
    insert(&writer, 2..=2);
    watcher.recv().unwrap();
    let new = watcher.bookmark();

    // The backup is restored while the database is followed.
    fs::rename(backup, &database.path).unwrap();
    assert_eq!(
        watcher.recv(),
        Err(RecvError::Closed(EndReason::SourceReset))
    );
    let error = driver.error().unwrap();
    assert!(matches!(*error, Error::Replaced { .. }), "{error}");
    drop((driver, writer));
    for end in ["db-wal", "db-shm"] {
        _ = fs::remove_file(database.path.with_extension(end));
    }

    let (hub, _driver) = database.watch(&[]);
    let writer = database.connect();
    insert(&writer, 12..=13);
    let after =
        |bookmark: Bookmark| hub.watch_with(table("t"), WatchOptions::new().after(bookmark));
    assert_eq!(after(old).unwrap().recv().unwrap().key(), "t/12");
    assert!(matches!(after(new), Err(WatchError::RolledBack { .. })));
}

#[test]
fn refuses_bookmarks_whose_ends_are_gone() {
    for is_lost in [false, true] {
        let database = Database::new(SCHEMA);
        let watched = database.open().table("t").unwrap();
        let (hub, driver) = watched
            .retention(Retention::new().events(8))
            .spawn()
            .unwrap();
        let (mut writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
        let mut receive = |writer: &Connection, id| {
            insert(writer, id..=id);
            watcher.recv_timeout(HANG).unwrap().transaction_bookmark()
        };
        let first = receive(&writer, 1);
        receive(&writer, 2);
        driver.begin(&mut writer).unwrap().commit().unwrap();
        let mut backup = Connection::open_in_memory().unwrap();
        copy(&writer, &mut backup);
        (3..20).for_each(|id| _ = receive(&writer, id));
        let ends = database.path.with_extension("db-kvwatch-ends");
        let side = Connection::open(&ends).unwrap();
        eventually("old ends are forgotten", || {
            number(&side, "SELECT min(revision) FROM revisions") > 2
        });
        drop((side, driver));
        if is_lost {
            fs::remove_file(ends).unwrap();
        }
        copy(&backup, &mut writer);
        let (hub, _driver) = database.watch(&[]);
        // It would get the first change again, as a part of revision 2.
        assert!(
            hub.watch_with(table("t"), WatchOptions::new().after(first))
                .is_err()
        );
    }
}

#[test]
fn refuses_bookmarks_of_commits_that_a_power_cut_has_taken() {
    let database = Database::new(SCHEMA);
    let writer = database.connect();
    writer
        .execute_batch("CREATE TABLE more(id INTEGER PRIMARY KEY); INSERT INTO more VALUES(1)")
        .unwrap();
    let (hub, driver) = database.watch(&["t"]);
    let mut watcher = hub.watch(table("t")).unwrap();
    let mut receive = |id: i64| {
        insert(&writer, id..=id);
        watcher.recv().unwrap();
        watcher.bookmark()
    };
    let (kept, lost) = (receive(1), receive(2));
    drop((driver, hub));
    // What a disk forgets that has not synced the last commits.
    writer.execute_batch("DELETE FROM t WHERE id = 2").unwrap();
    undo_log_after(&writer, 1);
    // Its number was given out before.
    insert(&writer, 3..=3);
    let (hub, _driver) = database.watch(&["more"]);
    let after = |bookmark| hub.watch_with(table("t"), WatchOptions::new().after(bookmark));
    assert!(matches!(after(lost), Err(WatchError::RolledBack { .. })));
    assert_eq!(after(kept).unwrap().recv().unwrap().key(), "t/3");
}

#[test]
fn ends_when_an_older_state_is_restored_in_place() {
    // As SQLite's backup functions leave the log; also if others write before the driver looks.
    for later in ["", "INSERT INTO t VALUES(2, 0), (3, 0)"] {
        let database = Database::new(SCHEMA);
        let writer = database.connect();
        let (hub, driver) = database.watch(&["t"]);
        let mut watcher = hub.watch(table("t")).unwrap();
        insert(&writer, 1..=1);
        watcher.recv().unwrap();
        writer.execute_batch("BEGIN").unwrap();
        undo_log_after(&writer, 0);
        writer.execute_batch(&format!("{later}; COMMIT")).unwrap();
        assert_eq!(
            watcher.recv(),
            Err(RecvError::Closed(EndReason::SourceReset))
        );
        assert!(!driver.error().unwrap().is_retryable());
    }
}

#[test]
fn removes_old_changes() {
    let database = Database::new(SCHEMA);
    let watched = Watched::open(&database.path).unwrap().table("t").unwrap();
    let (hub, driver) = watched
        .retention(Retention::unlimited().events(100))
        .spawn()
        .unwrap();
    let mut connection = database.connect();
    for id in 0..1_000 {
        let transaction = driver.begin(&mut connection).unwrap();
        transaction
            .execute("INSERT INTO t VALUES(?1, 0)", [id])
            .unwrap();
        transaction.commit().unwrap();
    }
    let count = || -> i64 {
        let sql = "SELECT count(*) FROM kvwatch_log WHERE seq >= 0";
        connection.query_row(sql, [], |row| row.get(0)).unwrap()
    };
    assert!((100..=106).contains(&count()), "{}", count());
    // Now nothing comes from the history in memory.
    drop((driver, hub));
    let (hub, _driver) = database.watch(&[]);
    let oldest = match hub.watch_with(table("t"), WatchOptions::new().start_revision(1)) {
        Err(WatchError::Compacted { oldest, .. }) => oldest,
        other => panic!("{other:?}"),
    };
    assert!((895..=901).contains(&oldest), "{oldest}");
    let options = WatchOptions::new().start_revision(oldest);
    let mut watcher = hub.watch_with(table("t"), options).unwrap();
    for id in oldest - 1..1_000 {
        assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), format!("t/{id}"));
    }
}

#[test]
fn own_commits_do_not_wait_for_other_writers() {
    let database = Database::new(SCHEMA);
    let (hub, driver) = database.watch(&["t"]);
    let mut watcher = hub.watch(table("t")).unwrap();
    let (mut connection, other) = (database.connect(), database.connect());
    let transaction = driver.begin(&mut connection).unwrap();
    insert(&transaction, 1..=1);
    transaction.commit().unwrap();
    other
        .execute_batch("BEGIN IMMEDIATE; INSERT INTO t VALUES(2, 0)")
        .unwrap();
    assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), "t/1");
    assert!(watcher.try_recv().is_err());
    other.execute_batch("COMMIT").unwrap();
    assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), "t/2");
}

/// SQLite refuses to write in a transaction that has read before, if anybody has written since.
#[test]
fn followers_leave_open_transactions_alone() {
    for journal in ["WAL", "DELETE"] {
        let database = Database::new(SCHEMA);
        let writer = database.connect();
        let journal = format!("PRAGMA journal_mode = {journal}");
        writer.execute_batch(&journal).unwrap();
        let watched = Watched::open(&database.path).unwrap().table("t").unwrap();
        // It looks only when it is told to.
        let (hub, driver) = watched.poll_interval(HANG).spawn().unwrap();
        let mut watcher = hub.watch(table("t")).unwrap();
        for id in 1..=3 {
            insert(&writer, id..=id);
            let read = "BEGIN; SELECT count(*) FROM t";
            writer.execute_batch(read).unwrap();
            driver.notify();
            assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), format!("t/{id}"));
            let write = "UPDATE t SET v = v + 1; COMMIT";
            writer.execute_batch(write).unwrap();
            driver.notify();
            for _ in 1..=id {
                watcher.recv_timeout(HANG).unwrap();
            }
        }
    }
}

#[test]
fn the_rows_of_a_table_come_before_its_changes() {
    let database = Database::new(SCHEMA);
    let writer = database.connect();
    insert(&writer, 1..=1);
    let (_hub, driver) = database.watch(&["t"]);
    let mut rows = driver.rows::<Row>("T").unwrap();
    let RowEvent::State(state) = rows.recv().unwrap() else {
        panic!()
    };
    assert_eq!(state.len(), 1);
    // A writer that never stops: no change is missing, and none is in both.
    let stop = std::sync::atomic::AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let writer = database.connect();
            let mut next = 2..;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                let next = next.next().unwrap();
                insert(&writer, next..=next);
            }
        });
        for _ in 0..20 {
            let mut rows = driver.rows::<Row>("t").unwrap();
            let RowEvent::State(state) = rows.recv().unwrap() else {
                panic!()
            };
            let last = state.len() as i64;
            for id in last + 1..=last + 3 {
                let RowEvent::Put(key, _) = rows.recv().unwrap() else {
                    panic!()
                };
                assert_eq!(key.get::<i64>(0).unwrap(), id);
            }
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    assert!(matches!(
        driver.rows::<Row>("none"),
        Err(Error::NoSuchTable { .. })
    ));
    drop(driver);
    assert!(rows.all(|row| row.is_ok()));
}
