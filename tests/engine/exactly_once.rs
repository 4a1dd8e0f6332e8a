//! The loop of "Exactly once" in `docs/library/databases.md`, on a disk that loses power.

#[path = "../../databases/redb/tests/crashes/disk.rs"]
#[allow(dead_code, reason = "the tests of kvwatch-redb use the rest")]
mod disk;

use disk::Disk;
use kvwatch::{Hub, WatchOptions};
use kvwatch_redb::redb::Database;
use kvwatch_redb::{Options, selector};

include!("../support/snippets/count_orders.rs");

const ORDERS: TableDefinition<u64, &str> = TableDefinition::new("orders");

fn open(disk: &Disk) -> (WatchedDatabase, Hub) {
    let file = Database::builder().create_with_backend(disk.clone());
    WatchedDatabase::open(file.unwrap(), Options::new()).unwrap()
}

fn subscribe(database: &WatchedDatabase, hub: &Hub) -> Subscription<impl Positions + use<>> {
    let (all, options) = (selector(ORDERS), WatchOptions::new());
    Subscription::open(hub, "counter", all, options, database.positions()).unwrap()
}

/// Runs the loop until it has handled all orders, and returns the total.
fn count(database: &WatchedDatabase, hub: &Hub) -> u64 {
    let orders = subscribe(database, hub);
    orders.get_ref().drain();
    let end = count_orders(database, orders).unwrap_err();
    assert_eq!(end.to_string(), "the watcher was closed");
    let totals = database.begin_read().unwrap().open_table(TOTALS).unwrap();
    totals.get("orders").unwrap().unwrap().value()
}

#[test]
fn guide_prints_this_loop() {
    let guide = include_str!("../../docs/library/databases.md");
    assert!(guide.contains(include_str!("../support/snippets/count_orders.rs")));
}

#[test]
fn each_order_counts_once_across_power_failures() {
    let disk = Disk::default();
    let (database, hub) = open(&disk);
    drop(subscribe(&database, &hub));
    let write = database.begin_write().unwrap();
    let mut table = write.open_watched_table(ORDERS).unwrap();
    for id in 0..3 {
        table.insert(id, "tea").unwrap();
    }
    drop(table);
    write.commit().unwrap();

    let ordered = disk.accesses();
    assert_eq!(count(&database, &hub), 3);
    let mut rng = fastrand::Rng::with_seed(1);
    for accesses in ordered..=disk.accesses() {
        let (database, hub) = open(&disk.after_power_failure(accesses, &mut rng));
        assert_eq!(count(&database, &hub), 3, "after {accesses} accesses");
    }
}
