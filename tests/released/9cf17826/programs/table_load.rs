//! A consumer that follows a renamed column, loads one table, and reads its metrics. The arguments are `psql` and the URL
//! of an empty database.

use std::error::Error;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

use kvwatch_postgres::{Consumer, SlotEvent, Watched};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const HANG: Duration = Duration::from_secs(60);

fn wait_for(is_met: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_met() {
        assert!(start.elapsed() < HANG, "the condition never held");
        thread::sleep(Duration::from_millis(10));
    }
}

fn catch_up(consumer: &mut Consumer) -> Result {
    loop {
        match consumer.recv()? {
            SlotEvent::Reset { .. } => println!("reset"),
            SlotEvent::Truncate { table, .. } => println!("truncate {table}"),
            SlotEvent::State { row, .. } => println!("state {}", str::from_utf8(&row)?),
            SlotEvent::Put { row, .. } => println!("put {}", str::from_utf8(&row)?),
            SlotEvent::Ready { .. } => println!("ready"),
            SlotEvent::Commit { .. } => consumer.confirm(),
            SlotEvent::CaughtUp => return Ok(()),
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
    sql("CREATE TABLE docs(id int PRIMARY KEY, title text); CREATE TABLE notes(id int PRIMARY KEY)");
    sql("INSERT INTO notes VALUES (1), (2)");
    let database = Watched::open(&url)?;
    let slot = Watched::open(&url)?.table("docs")?.slot("index")?.allow_unlimited_wal(true).with_state(true);
    slot.install()?;
    catch_up(&mut slot.consume()?)?;
    wait_for(|| !database.slots().unwrap()[0].is_consumed);

    sql("INSERT INTO docs VALUES (1, 'as title')");
    sql("ALTER TABLE docs DROP title, ADD name text, ADD topic text");
    Watched::open(&url)?.slot("index")?.allow_unlimited_wal(true).load_table("notes")?.install()?;
    let chosen = Watched::open(&url)?.stale_after(HANG).table_columns("docs", &["id", "name", "topic"])?;
    let slot = chosen.slot("index")?.former_name("docs", "name", Some("title"))?.former_name("docs", "topic", None)?;
    let mut consumer = slot.consume()?;
    let monitor = consumer.monitor();
    catch_up(&mut consumer)?;
    wait_for(|| monitor.load().is_none());
    println!("connected: {}, stale: {}", monitor.is_connected(), monitor.is_stale());
    sql("INSERT INTO notes VALUES (3)");
    wait_for(|| monitor.retained_bytes() > 0);
    drop(consumer);
    wait_for(|| !monitor.is_connected());
    Ok(())
}
