//! Watched databases: their rows, their change logs, and the positions of their subscriptions.

use std::fs;
use std::path::Path;

use kvwatch::errors::RecvError;
use kvwatch::subscription::Positions;
use kvwatch::{Bookmark, Hub, Selector, WatchOptions};
use kvwatch_redb::{Options, TableEvent, WatchKey, WatchedDatabase, watched_key};
use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{SqlitePositions, Watched, table};
use redb::{Database, TableDefinition, Value};

use crate::{Release, SECOND, SIXTH, THIRD, describe};

type Mixed = (&'static str, i32, Option<u16>, bool, char, &'static [u8]);

const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
const ORDERS: TableDefinition<u64, u32> = TableDefinition::new("orders");
const MIXED: TableDefinition<Mixed, &[u8]> = TableDefinition::new("a/b%");

/// Resumes from each stored position, and lists the events up to the one that the test committed.
fn resumed(hub: &Hub, mut positions: impl Positions, names: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    for name in names {
        let position = positions.load(name).unwrap().unwrap();
        lines.push(format!("position {name} {position}"));
        let options = WatchOptions::new().after(position).prev_value(true);
        match hub.watch_with(Selector::all(), options) {
            Ok(mut watcher) => loop {
                let event = watcher.recv().unwrap();
                lines.push(format!("  {}", describe::event(&event)));
                if event.key() == "settings/added" {
                    break;
                }
            },
            Err(error) => lines.push(format!("  refused: {}", describe::refusal(error))),
        }
    }
    lines
}

#[track_caller]
fn check(lines: &[String], expected: &Path) {
    let (found, expected) = (lines.join("\n"), fs::read_to_string(expected).unwrap());
    assert!(
        found == expected.trim_end(),
        "found:\n{found}\nexpected:\n{expected}"
    );
}

fn rows<K, V>(database: &WatchedDatabase, table: TableDefinition<K, V>) -> String
where
    K: WatchKey,
    V: Value + 'static,
{
    let content = database.watch_table(table).unwrap().recv().unwrap();
    format!("{:?}", content.changes().collect::<Vec<_>>())
}

fn check_redb(release: &Release) {
    let data = release.data();
    let directory = data.path().join("databases");
    let open = || {
        let file = Database::open(directory.join("watched.redb")).unwrap();
        WatchedDatabase::open(file, Options::new()).unwrap()
    };
    let (database, hub) = open();
    let mut lines = vec![
        format!("revision {}", hub.revision()),
        format!("rows SETTINGS {}", rows(&database, SETTINGS)),
        format!("rows ORDERS {}", rows(&database, ORDERS)),
        format!("rows MIXED {}", rows(&database, MIXED)),
    ];
    let behind = database.positions().load("behind").unwrap().unwrap();
    // The table is watched since revision 5. An earlier bookmark would get its content instead of its events.
    let before = Bookmark {
        revision: 4,
        ..behind
    };
    let mut mixed = database.watch_table_after(MIXED, before).unwrap();
    let TableEvent::Put(key, value) = mixed.recv().unwrap() else {
        panic!("the watcher did not resume from the log");
    };
    let (key, value) = (key.value(), value.value());
    let bytes = watched_key(MIXED, key);
    let bytes = bytes.escape_ascii();
    lines.push(format!(
        "typed from the log {key:?} = {value:?}, key <{bytes}>"
    ));

    let write = database.begin_write().unwrap();
    let mut settings = write.open_watched_table(SETTINGS).unwrap();
    settings.insert("added", "by the check").unwrap();
    drop(settings);
    write.commit().unwrap();
    let names = [
        "too-old",
        "rolled-back",
        "behind",
        "in-transaction",
        "current",
    ];
    let events = resumed(&hub, database.positions(), &names);
    lines.extend_from_slice(&events);
    check(&lines, &directory.join("redb.expected.txt"));

    // Old and new records now share the log.
    drop((mixed, database.into_database()));
    let (database, hub) = open();
    assert_eq!(resumed(&hub, database.positions(), &names), events);
}

fn check_sqlite(release: &Release) {
    let data = release.data();
    let directory = data.path().join("databases");
    let path = directory.join("watched.db");
    let open = || {
        let watched = Watched::open(&path).unwrap().table("settings").unwrap();
        watched.table("members").unwrap().spawn().unwrap()
    };
    let (hub, driver) = open();
    let mut connection = Connection::open(&path).unwrap();
    let mut lines = Vec::new();
    for query in [
        "SELECT 'row settings ' || name || '=' || value FROM settings",
        "SELECT 'row members ' || team || ',' || name FROM members",
    ] {
        let mut statement = connection.prepare(query).unwrap();
        let rows = statement.query_map([], |row| row.get::<_, String>(0));
        lines.extend(rows.unwrap().map(Result::unwrap));
    }

    let write = driver.begin(&mut connection).unwrap();
    let insert = "INSERT INTO settings VALUES('added', 'by the check')";
    write.execute(insert, []).unwrap();
    write.commit().unwrap();
    let positions = || SqlitePositions::open(&path).unwrap();
    let names = ["start", "behind", "current"];
    let events = resumed(&hub, positions(), &names);
    lines.extend_from_slice(&events);
    check(&lines, &directory.join("sqlite.expected.txt"));

    // Old and new records now share the log.
    drop((driver, connection));
    let (hub, _driver) = open();
    assert_eq!(resumed(&hub, positions(), &names), events);
}

#[test]
fn resumes_redb_log_of_format_1() {
    check_redb(&SECOND);
}

#[test]
fn resumes_redb_log_of_format_2() {
    check_redb(&THIRD);
}

#[test]
fn resumes_sqlite_log_of_format_1() {
    check_sqlite(&SECOND);
}

#[test]
fn resumes_sqlite_log_of_format_2() {
    check_sqlite(&THIRD);
}

#[test]
fn resumes_sqlite_log_until_an_added_column() {
    let data = SIXTH.data();
    let directory = data.path().join("sqlite/widened");
    let position = fs::read(directory.join("position.json")).unwrap();
    let position: serde_json::Value = serde_json::from_slice(&position).unwrap();
    let bookmark: Bookmark = position["bookmark"].as_str().unwrap().parse().unwrap();
    let watched = Watched::open(directory.join("app.db")).unwrap();
    let (hub, _driver) = watched.table("orders").unwrap().spawn().unwrap();

    let after = WatchOptions::new().after(bookmark);
    let mut watcher = hub.watch_with(table("orders"), after).unwrap();
    let event = watcher.recv().unwrap();
    assert_eq!(event.value().unwrap(), br#"{"id":2,"item":"milk"}"#);
    assert!(matches!(watcher.recv(), Err(RecvError::Lagged(_))));
}
