//! A consumer of a permanent slot. The arguments are `psql` and the URL of an empty database without a limit on its log.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

use futures::executor::block_on;
use kvwatch_postgres::{Error, SlotEvent, Watched};

const HANG: Duration = Duration::from_secs(60);

fn print_backlog(mut receive: impl FnMut() -> Result<SlotEvent, Error>) -> Result<(), Error> {
    loop {
        match receive()? {
            SlotEvent::Put {
                ordinal,
                key,
                row,
                is_insert,
                ..
            } => {
                let row = String::from_utf8_lossy(&row);
                println!(
                    "{ordinal}: put {} {row}, insert: {is_insert}",
                    key.escape_ascii()
                );
            }
            SlotEvent::Delete { ordinal, key, .. } => {
                println!("{ordinal}: delete {}", key.escape_ascii())
            }
            SlotEvent::Truncate { ordinal, table, .. } => println!("{ordinal}: truncate {table}"),
            SlotEvent::Commit { .. } => println!("commit"),
            SlotEvent::CaughtUp => return Ok(()),
            _ => {}
        }
    }
}

/// Waits until the server has noticed that the last consumer has left.
fn wait_until_free(database: &Watched) -> Result<(), Error> {
    let start = Instant::now();
    while database.slots()?[0].is_consumed {
        assert!(start.elapsed() < HANG, "the slot stays in use");
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let psql = env::args().nth(1).unwrap();
    let url = env::args().nth(2).unwrap();
    let sql = |text| {
        let status = Command::new(&psql).args(["-Xq", "-c", text, &url]).status();
        assert!(status.unwrap().success());
    };
    sql("CREATE TABLE events(id int PRIMARY KEY, body text, secret text)");
    let database = Watched::open(&url)?;
    let slot = Watched::open(&url)?
        .table_columns("events", &["body"])?
        .slot("mail")?;
    println!(
        "needs a limit: {}",
        matches!(slot.install(), Err(Error::NoSlot(_)))
    );
    let slot = slot.allow_unlimited_wal(true);
    slot.install()?;
    for report in database.slots()? {
        println!(
            "{}: {:?}, limited: {}, error: {:?}",
            report.name, report.tables, report.is_limited, report.error
        );
    }

    sql("INSERT INTO events VALUES (1, 'hello', 'hush'); UPDATE events SET id = 2");
    let mut consumer = slot.consume()?;
    print_backlog(|| consumer.recv())?;
    println!("connected: {}", consumer.is_connected());
    println!(
        "in use: {}",
        matches!(slot.consume(), Err(Error::SlotInUse { .. }))
    );
    drop(consumer);
    wait_until_free(&database)?;

    println!("without a confirmation:");
    let mut consumer = block_on(slot.consume_async())?;
    print_backlog(|| block_on(consumer.recv_async()))?;
    consumer.confirm();
    drop(consumer);
    wait_until_free(&database)?;

    println!("after a confirmation:");
    sql("TRUNCATE events");
    let mut consumer = slot.consume()?;
    print_backlog(|| consumer.recv())?;
    drop(consumer);
    wait_until_free(&database)?;

    sql("ALTER PUBLICATION slot_mail_kvwatch DROP TABLE events");
    println!(
        "missed: {}",
        matches!(slot.consume(), Err(Error::Missed { .. }))
    );
    let slot = database.slot("mail")?;
    println!("removed: {}, and again: {}", slot.remove()?, slot.remove()?);
    Ok(())
}
