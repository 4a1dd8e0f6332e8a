//! A consumer that loads the existing rows, and gets old rows. The arguments are `psql` and the URL of an empty database.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};
use std::{env, thread};

use kvwatch_postgres::{Consumer, SlotEvent, SlotReport, Watched};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const HANG: Duration = Duration::from_secs(60);
const PAGE_ROWS: usize = 2;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn is_recent(time: SystemTime) -> bool {
    time.elapsed().unwrap_or_else(|early| early.duration()) < Duration::from_secs(3600)
}

fn wait_for(database: &Watched, is_met: impl Fn(&SlotReport) -> bool) -> Result {
    let start = Instant::now();
    while !is_met(&database.slots()?[0]) {
        assert!(start.elapsed() < HANG, "the condition never held");
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// A later release may cut and order the pages differently, so this prints only the resulting rows.
fn print_load(consumer: &mut Consumer) -> Result {
    let mut rows = BTreeMap::new();
    let mut page = 0;
    loop {
        match consumer.recv()? {
            SlotEvent::Reset { .. } => println!("reset after {} rows", rows.len()),
            SlotEvent::State { key, row, .. } => {
                rows.insert(text(&key), text(&row));
                page += 1;
            }
            SlotEvent::Ready { .. } => println!("ready after {} rows", rows.len()),
            SlotEvent::Commit { ends_page, .. } => {
                assert!(page <= PAGE_ROWS && (ends_page || page == 0));
                page = 0;
                consumer.confirm();
            }
            SlotEvent::CaughtUp => break,
            _ => {}
        }
    }
    for (key, row) in rows {
        println!("{key} {row}");
    }
    Ok(())
}

/// Returns the commit of the last change.
fn print_changes(consumer: &mut Consumer) -> Result<u64> {
    let mut last = 0;
    loop {
        match consumer.recv()? {
            SlotEvent::Put { commit, key, prev, time, .. } => {
                println!("put {}, prev: {:?}, recent: {}", text(&key), prev.as_deref().map(text), is_recent(time));
                last = commit;
            }
            SlotEvent::Delete { commit, key, prev, time, .. } => {
                println!("delete {}, prev: {:?}, recent: {}", text(&key), prev.as_deref().map(text), is_recent(time));
                last = commit;
            }
            SlotEvent::Commit { commit, time, ends_page, .. } if commit == last => {
                println!("commit, ends a page: {ends_page}, recent: {}", is_recent(time));
            }
            SlotEvent::Reset { .. } | SlotEvent::State { .. } => println!("the load repeats"),
            SlotEvent::CaughtUp => return Ok(last),
            _ => {}
        }
    }
}

pub fn main() -> Result {
    let psql = env::args().nth(1).unwrap();
    let url = env::args().nth(2).unwrap();
    let sql = |text: &str| {
        let done = Command::new(&psql).args(["-Xq", "-c", text, &url]).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    };
    sql("CREATE TABLE stock(id int PRIMARY KEY, count int); ALTER TABLE stock REPLICA IDENTITY FULL");
    sql("INSERT INTO stock SELECT id, 10 * id FROM generate_series(1, 5) id");
    let database = Watched::open(&url)?;
    let slot = Watched::open(&url)?.table("stock")?.slot("index")?.allow_unlimited_wal(true);
    sql(&slot.install_sql()?);
    let slot = slot.with_state(true).page_rows(PAGE_ROWS).prev_values(true);
    slot.install()?;
    println!("allowed bytes: {:?}", database.slots()?[0].allowed_bytes);
    sql("ALTER SYSTEM SET max_slot_wal_keep_size = '1GB'");
    sql("SELECT pg_reload_conf()");
    wait_for(&database, |report| report.is_limited)?;
    println!("with a limit: {:?}", database.slots()?[0].allowed_bytes);

    print_load(&mut slot.consume()?)?;
    wait_for(&database, |report| !report.is_consumed)?;

    sql("INSERT INTO stock VALUES (6, 60); UPDATE stock SET count = 0 WHERE id = 1");
    sql("DELETE FROM stock WHERE id = 2");
    let mut consumer = slot.consume()?;
    let last = print_changes(&mut consumer)?;
    consumer.confirm_before(last);
    drop(consumer);
    wait_for(&database, |report| !report.is_consumed)?;

    println!("after a confirmation before the last commit:");
    print_changes(&mut slot.consume()?)?;
    Ok(())
}
