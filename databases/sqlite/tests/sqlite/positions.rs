//! Stored positions across restarts, restores and a trimmed log.

use std::cell::RefCell;
use std::fs;

use kvwatch::subscription::{Positions as _, SubscribeError};
use kvwatch::{Bookmark, Subscription, WatchOptions};
use kvwatch_sqlite::{Retention, SqlitePositions, table};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::*;

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 0)";
const UPDATE: &str = "UPDATE t SET v = v + 1";

#[test]
fn positions_inside_and_beside_give_the_latest() {
    let database = Database::new(SCHEMA);
    let (_hub, _driver) = database.watch(&["t"]);
    let open = || SqlitePositions::open(&database.path).unwrap();
    let at = |epoch, revision| Bookmark { epoch, revision };
    let writer = database.connect();
    // Each run of a consumer: whether it stores inside, and what.
    for run in [
        [(false, at(1, 1)), (true, at(1, 2))],
        [(true, at(1, 3)), (false, at(1, 4))],
        [(true, at(2, 1)), (true, at(2, 2))],
        [(false, at(3, 0)), (false, at(3, 1))],
    ] {
        let mut positions = open();
        positions.load("a").unwrap();
        for (is_inside, position) in run {
            match is_inside {
                true => SqlitePositions::store_in(&writer, "a", position).unwrap(),
                false => positions.store("a", position).unwrap(),
            }
            assert_eq!(open().load("a").unwrap(), Some(position));
        }
    }
}

/// A bookmark stands just before the watcher's next revision, and that revision may have several rows.
#[test]
fn positions_within_a_revision_skip_no_row() {
    for (is_bare_backup, is_from_earlier_release) in [(false, false), (true, false), (false, true)]
    {
        let (database, backup) = (Database::new(SCHEMA), Database::new(""));
        let (hub, driver) = database.watch(&["t"]);
        let (writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
        let insert = "INSERT INTO t VALUES(2, 0), (3, 0)";
        writer.execute(insert, []).unwrap();
        watcher.recv_timeout(HANG).unwrap();
        let position = watcher.bookmark();
        SqlitePositions::store_in(&writer, "a", position).unwrap();
        if is_from_earlier_release {
            let unrounded = "UPDATE kvwatch_positions SET revision = ?1";
            writer
                .execute(unrounded, [position.revision.cast_signed()])
                .unwrap();
        }
        fs::remove_file(&backup.path).unwrap();
        writer
            .execute("VACUUM INTO ?1", [backup.path.to_str().unwrap()])
            .unwrap();
        drop((watcher, hub, driver));

        let resumed = if is_bare_backup { &backup } else { &database };
        let (hub, _driver) = resumed.watch(&[]);
        let positions = SqlitePositions::open(&resumed.path).unwrap();
        let opened = Subscription::open(&hub, "a", table("t"), WatchOptions::new(), positions);
        let first = opened.unwrap().get_mut().recv_timeout(HANG).unwrap();
        assert_eq!(
            first.key(),
            b"t/2",
            "{is_bare_backup} {is_from_earlier_release}"
        );
    }
}

#[test]
fn positions_of_an_earlier_run_skip_no_row() {
    let (database, backup) = (Database::new(SCHEMA), Database::new(""));
    let (hub, driver) = database.watch(&["t"]);
    let (writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
    writer.execute_batch(&fill("t", 2, "n + 1, 0")).unwrap();
    watcher.recv_timeout(HANG).unwrap();
    let position = watcher.bookmark();
    drop(driver);
    drop(database.watch(&[]));
    SqlitePositions::store_in(&writer, "a", position).unwrap();
    copy(&writer, &mut backup.connect());

    let (hub, _driver) = backup.watch(&[]);
    let positions = SqlitePositions::open(&backup.path).unwrap();
    let opened = Subscription::open(&hub, "a", table("t"), WatchOptions::new(), positions);
    assert_eq!(opened.unwrap().recv_timeout(HANG).unwrap().key(), "t/2");
}

/// A consumer may still have events when the database is restored.
#[test]
fn refuses_positions_that_a_restore_has_undone() {
    // The log of the backup may have the position, but not the effects of the changes before it.
    for is_in_backup in [false, true] {
        let (database, backup) = (Database::new(SCHEMA), Database::new(""));
        let (hub, driver) = database.watch(&["t"]);
        let (mut writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
        let mut update = |writer: &Connection| {
            writer.execute(UPDATE, []).unwrap();
            watcher.recv_timeout(HANG).unwrap().transaction_bookmark()
        };
        let kept = update(&writer);
        copy(&writer, &mut backup.connect());
        let undone = update(&writer);
        drop(driver);
        copy(&backup.connect(), &mut writer);
        let position = if is_in_backup { kept } else { undone };
        SqlitePositions::store_in(&writer, "a", position).unwrap();
        writer.execute(UPDATE, []).unwrap();

        let (hub, _driver) = database.watch(&[]);
        let positions = SqlitePositions::open(&database.path).unwrap();
        let opened = Subscription::open(&hub, "a", table("t"), WatchOptions::new(), positions);
        assert!(matches!(opened, Err(SubscribeError::Watch(_))));
    }
}

#[test]
fn positions_inside_continue_in_a_bare_backup() {
    let (database, restored) = (Database::new(SCHEMA), Database::new(""));
    let (hub, _driver) = database.watch(&["t"]);
    let (writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
    writer.execute(UPDATE, []).unwrap();
    watcher.recv_timeout(HANG).unwrap();
    SqlitePositions::store_in(&writer, "a", watcher.bookmark()).unwrap();
    writer.execute(UPDATE, []).unwrap();
    fs::remove_file(&restored.path).unwrap();
    let backup = "VACUUM INTO ?1";
    writer
        .execute(backup, [restored.path.to_str().unwrap()])
        .unwrap();
    let (hub, _driver) = restored.watch(&[]);
    let positions = SqlitePositions::open(&restored.path).unwrap();
    let mut worker =
        Subscription::open(&hub, "a", table("t"), WatchOptions::new(), positions).unwrap();
    let next = worker.recv_timeout(HANG).unwrap();
    assert_eq!(next.value().unwrap(), r#"{"id":1,"v":2}"#);
}

#[test]
fn subscriptions_skip_nothing_in_a_bare_backup() {
    // The first transaction is revision 2, so the last start is in the middle of it.
    for start in [None, Some(1), Some(2)] {
        let (database, restored) = (Database::new(SCHEMA), Database::new(""));
        let open = |database: &Database, hub: &Hub, options| {
            let positions = SqlitePositions::open(&database.path).unwrap();
            Subscription::open(hub, "a", table("t"), options, positions).unwrap()
        };
        let (hub, _driver) = database.watch(&["t"]);
        let options = start.map_or(WatchOptions::new(), |it| {
            WatchOptions::new().start_revision(it)
        });
        let (writer, mut worker) = (database.connect(), open(&database, &hub, options));
        writer.execute_batch(&fill("t", 2, "n + 1, 0")).unwrap();
        assert_eq!(worker.recv_timeout(HANG).unwrap().key(), "t/2");
        fs::remove_file(&restored.path).unwrap();
        let backup = [restored.path.to_str().unwrap()];
        writer.execute("VACUUM INTO ?1", backup).unwrap();

        let (hub, _driver) = restored.watch(&[]);
        let mut worker = open(&restored, &hub, WatchOptions::new());
        restored.connect().execute(UPDATE, []).unwrap();
        assert_eq!(worker.recv_timeout(HANG).unwrap().key(), "t/2", "{start:?}");
    }
}

/// The engine's history may have more than the log.
#[test]
fn positions_in_a_trimmed_log_repeat_nothing() {
    let database = Database::new(SCHEMA);
    let watched = database.open().retention(Retention::new().events(8));
    let (hub, driver) = watched.table("t").unwrap().spawn().unwrap();
    let (mut writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
    let twice = format!("{UPDATE}; {UPDATE}");
    let mut ends = Vec::new();
    for _ in 0..20 {
        let transaction = driver.begin(&mut writer).unwrap();
        transaction.execute_batch(&twice).unwrap();
        ends.push(transaction.commit().unwrap());
        watcher.recv_batch_timeout(HANG).unwrap();
    }
    let floor = number(&writer, "SELECT min(seq) FROM kvwatch_log WHERE seq >= 0");
    let beside = Connection::open(database.path.with_extension("db-kvwatch-ends")).unwrap();
    eventually("old ends are forgotten", || {
        number(&beside, "SELECT min(revision) FROM revisions") >= floor
    });
    let open = |hub: &Hub| {
        let positions = SqlitePositions::open(&database.path).unwrap();
        Subscription::open(hub, "a", table("t"), WatchOptions::new(), positions)
    };
    for revision in 0..ends[19] {
        let epoch = hub.epoch();
        SqlitePositions::store_in(&writer, "a", Bookmark { epoch, revision }).unwrap();
        let next = open(&hub).unwrap().recv_timeout(HANG).unwrap().revision();
        assert_eq!(Some(&next), ends.iter().find(|end| **end > revision));
    }
}

/// SQLite waits for another writer only if the transaction has not read yet.
#[test]
fn storing_first_waits_for_other_writers() {
    thread_local!(static OTHER: RefCell<Option<Connection>> = const { RefCell::new(None) });

    let database = Database::new(SCHEMA);
    let (hub, _driver) = database.watch(&["t"]);
    let mut consumer = database.connect();
    // The first round creates the table of positions.
    for _ in 0..2 {
        let other = database.connect();
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        OTHER.set(Some(other));
        let release = |_| {
            OTHER.take();
            true
        };
        consumer.busy_handler(Some(release)).unwrap();
        let transaction = consumer.transaction().unwrap();
        SqlitePositions::store_in(&transaction, "a", hub.bookmark()).unwrap();
        transaction.commit().unwrap();
    }
}

/// A row that is trimmed between two reads would look like one that a restore has removed.
#[test]
fn trimming_writers_spoil_no_position() {
    let database = Database::new(SCHEMA);
    let watched = database.open().retention(Retention::new().events(8));
    let (hub, _driver) = watched.table("t").unwrap().spawn().unwrap();
    let (writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
    writer.execute(UPDATE, []).unwrap();
    let position = watcher.recv_timeout(HANG).unwrap().transaction_bookmark();
    writer.busy_timeout(Duration::ZERO).unwrap();
    let trim = move |context: AuthContext<'_>| {
        if let AuthAction::Read {
            column_name: "mark",
            ..
        } = context.action
        {
            _ = writer.execute_batch(&[UPDATE; 16].join(";"));
        }
        Authorization::Allow
    };
    let mut consumer = database.connect();
    consumer.authorizer(Some(trim)).unwrap();
    SqlitePositions::store_in(&consumer, "a", position).unwrap();
    let mut positions = SqlitePositions::open(&database.path).unwrap();
    assert_eq!(positions.load("a").unwrap(), Some(position));
}
