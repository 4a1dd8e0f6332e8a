//! Replicated change logs of format 3.

use std::fs;
use std::path::Path;

use kvwatch::subscription::Positions;
use kvwatch::{
    BuildError, Event, Hub, PrevValue, RecvError, Revision, Selector, WatchError, WatchOptions,
};
use kvwatch_log::{ChangeLog, OpenError, Options};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use crate::memory::Memory;
use crate::{FIFTH, FOURTH};

const LOG: TableDefinition<&[u8], &[u8]> = TableDefinition::new("kvwatch");

/// Copies the log's rows, because the sample is from `kvwatch-log` alone and not from `kvwatch-redb`.
fn load(file: &Path) -> Memory {
    let memory = Memory::default();
    let database = Database::open(file).unwrap();
    let table = database.begin_read().unwrap().open_table(LOG).unwrap();
    let rows = table.iter().unwrap().map(Result::unwrap);
    let rows = rows.map(|(key, value)| (key.value().to_vec(), value.value().to_vec()));
    memory.0.write().unwrap().0.extend(rows);
    memory
}

fn describe_value(value: &[u8]) -> String {
    if value.len() < 100 {
        return format!("\"{}\"", value.escape_ascii());
    }
    let sum: u64 = value.iter().copied().map(u64::from).sum();
    format!("{} bytes with the sum {sum}", value.len())
}

fn describe(event: &Event) -> String {
    let value = event
        .value()
        .map_or("none".into(), |value| describe_value(value));
    let before = match event.prev_value() {
        PrevValue::Value(value) => describe_value(value),
        PrevValue::Absent => "none".into(),
        PrevValue::Unavailable => "unknown".into(),
    };
    let key = event.key().escape_ascii();
    format!("  {} {key} = {value}, before {before}", event.revision())
}

/// Lists the events before revision `end`. Lags without an event between them count as one.
fn replay(hub: &Hub, keys: Selector, end: Revision, lines: &mut Vec<String>) {
    let options = WatchOptions::new().after("5eed-2".parse().unwrap());
    let mut watcher = hub.watch_with(keys, options.prev_value(true)).unwrap();
    let mut lag = None;
    loop {
        let event = match watcher.recv() {
            Err(RecvError::Lagged(missed)) => {
                lag = Some((lag.map_or(missed.first, |(first, _)| first), missed.last));
                continue;
            }
            other => other.unwrap(),
        };
        lines.extend(
            lag.take()
                .map(|(first, last)| format!("  lag {first} to {last}")),
        );
        if event.revision() == end {
            return;
        }
        lines.push(describe(&event));
    }
}

fn read(log: &ChangeLog<Memory>, hub: &Hub, end: Revision) -> String {
    let refused = hub.watch_with(Selector::all(), WatchOptions::new().start_revision(1));
    let Err(WatchError::Compacted {
        requested, oldest, ..
    }) = refused
    else {
        panic!("revision 1 is not compacted");
    };
    let mailer = log.positions().load("mailer").unwrap().unwrap();
    let mut lines = vec![
        format!("from revision 1: Err(Compacted {{ requested: {requested}, oldest: {oldest} }})"),
        format!("subscription mailer: {mailer}"),
    ];
    for (name, keys) in [
        ("all keys", Selector::all()),
        ("day/03", "day/03".into()),
        ("day/08", "day/08".into()),
        ("app/*", Selector::prefix("app/")),
    ] {
        lines.push(format!("{name}, after 5eed-2:"));
        replay(hub, keys, end, &mut lines);
    }
    lines.join("\n")
}

#[test]
fn resumes_replicated_log_of_format_3() {
    let data = FOURTH.data();
    let expected = fs::read_to_string(data.path().join("log/expected.txt")).unwrap();
    let (bookmark, expected) = expected.trim_end().split_once('\n').unwrap();
    let database = load(&data.path().join("log/raft.redb"));
    let options = || Options::new().replicated(0x5eed).prev_values(true);
    let (log, hub) = ChangeLog::open(database.clone(), options()).unwrap();
    assert_eq!(format!("bookmark {}", hub.bookmark()), bookmark);

    // This entry ends each replay.
    let end = hub.revision() + 1;
    let committed = log.commit(log.begin(), |mut entry| {
        let changes = entry.at(end)?.unwrap();
        for key in ["app/port", "day/03", "day/08"] {
            changes.push(key.as_bytes(), Some(b"new"), PrevValue::Unavailable)?;
        }
        entry.append(&mut *database.0.write().unwrap())
    });
    assert_eq!(committed.unwrap(), end);
    assert_eq!(read(&log, &hub, end), expected);

    // Old and new records now share the log.
    drop(log);
    let (log, hub) = ChangeLog::open(database, options()).unwrap();
    assert_eq!(read(&log, &hub, end), expected);
}

/// Loads the rows that the program `entry_zero` wrote at its release, as pairs of a key and a value.
fn after_entry_zero() -> Memory {
    let sample = fs::read(FIFTH.path("applied-zero.json")).unwrap();
    let rows: Vec<(Vec<u8>, Vec<u8>)> = serde_json::from_slice(&sample).unwrap();
    let memory = Memory::default();
    memory.0.write().unwrap().0.extend(rows);
    memory
}

#[test]
fn stored_entry_zero_is_not_applied_again() {
    let database = after_entry_zero();
    let (log, hub) = ChangeLog::open(database.clone(), Options::new().replicated(0x5eed)).unwrap();
    assert_eq!(hub.bookmark().to_string(), "5eed-0");
    let committed = log.commit(log.begin(), |mut entry| {
        assert!(entry.at(0)?.is_none());
        entry
            .at(1)?
            .unwrap()
            .push(b"index", Some(b"1"), PrevValue::Unavailable)?;
        entry.append(&mut *database.0.write().unwrap())
    });
    assert_eq!(committed.unwrap(), 1);
    let options = WatchOptions::new().after("5eed-0".parse().unwrap());
    let event = hub.watch_with("index", options).unwrap().recv().unwrap();
    assert_eq!(describe(&event), r#"  1 index = "1", before unknown"#);
}

/// The row's value tells which ID has applied the entry.
#[test]
fn stored_entry_zero_retires_the_earlier_id() {
    let opened = ChangeLog::open(after_entry_zero(), Options::new().replicated(0x01d));
    assert!(matches!(
        opened,
        Err(OpenError::Engine(BuildError::RepeatedEpoch { .. }))
    ));
}
