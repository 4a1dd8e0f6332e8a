//! A Python program takes orders in SQLite, and this program keeps the stock. It is stopped halfway, and resumes
//! with the first order that it has not handled:
//!
//! ```text
//!   shop.py ─▶ orders, items ─▶ triggers ─▶ log ─▶ Driver ─▶ Subscription ─▶ stock
//!                                                                 ▲            │ one transaction
//!                                                                 └─ position ◀┘
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use clap::Parser;
use kvwatch::{PrevValue, Subscription, WatchOptions};
use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{Row, SqlitePositions, Watched, table};

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    CREATE TABLE orders(id INTEGER PRIMARY KEY, customer TEXT);
    CREATE TABLE items(ordered INTEGER, item TEXT, count INTEGER, PRIMARY KEY(ordered, item));
    CREATE TABLE stock(item TEXT PRIMARY KEY, sold INTEGER);
    INSERT INTO stock VALUES('a', 0), ('b', 0);
";
/// Every wait here takes milliseconds; one that takes this long has failed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Lets a Python program write orders to SQLite, reacts to each of them exactly once, and checks the result.
#[derive(Debug, Parser)]
struct Args {
    /// The number of orders
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=1_000_000))]
    orders: u32,
}

/// A program that ends with this one.
struct Shop(Child);

impl Shop {
    fn open(path: &Path, orders: u32) -> Result<Self, AnyError> {
        let mut python = Command::new("python3");
        let script = python.args(["-c", include_str!("shop.py")]);
        let started = script.arg(path).arg(orders.to_string()).spawn();
        Ok(Self(started.map_err(|error| {
            format!("python3 cannot be started: {error}")
        })?))
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

fn main() -> Result<(), AnyError> {
    let args = Args::parse();
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("shop.db");
    let mut connection = Connection::open(&path)?;
    connection.busy_timeout(TIMEOUT)?;
    connection.execute_batch(SCHEMA)?;
    // From here on, nothing is missed, whoever runs when.
    drop(Watched::open(&path)?.table("items")?.spawn()?);
    let mut shop = Shop::open(&path, args.orders)?;
    keep_stock(&path, &mut connection, i64::from(args.orders / 2))?;
    println!("this program stops, and the shop goes on");
    if !shop.0.wait()?.success() {
        return Err("the shop has failed".into());
    }
    println!("this program starts again");
    keep_stock(&path, &mut connection, 0)?;
    check(&connection)
}

/// Counts sold items up to this order at least, and all that was ordered before the start.
fn keep_stock(path: &Path, connection: &mut Connection, order: i64) -> Result<(), AnyError> {
    let (hub, driver) = Watched::open(path)?.spawn()?;
    let (positions, options) = (
        SqlitePositions::open(path)?,
        WatchOptions::new().start_revision(1).prev_value(true),
    );
    let mut items = Subscription::open(&hub, "stock", table("items"), options, positions)?;
    let (mut last_order, mut changes) = (0, 0);
    let committed = driver.begin(connection)?.commit()?;
    while last_order < order || items.get_ref().progress() < committed {
        let mut sold = BTreeMap::<String, i64>::new();
        for change in &items.get_mut().recv_batch_timeout(TIMEOUT)? {
            let new = Row::parse(change.value().ok_or("no item is ever deleted")?)?;
            let old = match change.prev_value() {
                PrevValue::Value(old) => Row::parse(old)?.get("count")?,
                _ => 0,
            };
            *sold.entry(new.get("item")?).or_default() += new.get::<i64>("count")? - old;
            last_order = last_order.max(new.get("ordered")?);
            changes += 1;
        }
        let position = items.get_ref().bookmark();
        let transaction = driver.begin(connection)?;
        for (item, count) in sold {
            let update = "UPDATE stock SET sold = sold + ?2 WHERE item = ?1";
            transaction.execute(update, (item, count))?;
        }
        SqlitePositions::store_in(&transaction, "stock", position)?;
        transaction.commit()?;
        items.set_acknowledged(position);
    }
    println!("{changes} changes handled, up to order {last_order}");
    Ok(())
}

/// Compares the stock with the orders.
fn check(connection: &Connection) -> Result<(), AnyError> {
    let sql = "SELECT item, sold, sum(count) FROM stock JOIN items USING (item) GROUP BY item";
    let mut statement = connection.prepare(sql)?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let (item, sold, ordered): (String, i64, i64) = (row.get(0)?, row.get(1)?, row.get(2)?);
        println!("item {item}: {ordered} ordered, {sold} sold");
        if sold != ordered {
            return Err("the stock is wrong".into());
        }
    }
    println!("every order was handled exactly once");
    Ok(())
}
