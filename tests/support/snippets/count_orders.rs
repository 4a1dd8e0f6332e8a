use kvwatch::{Subscription, subscription::Positions};
use kvwatch_redb::WatchedDatabase;
use kvwatch_redb::redb::{ReadableTable, TableDefinition};

const TOTALS: TableDefinition<&str, u64> = TableDefinition::new("totals");

/// `orders` was opened with the name "counter" and `database.positions()`.
fn count_orders(
    database: &WatchedDatabase,
    mut orders: Subscription<impl Positions>,
) -> Result<(), Box<dyn std::error::Error>> {
    loop {
        let batch = orders.get_mut().recv_batch()?;
        let puts = batch.iter().filter(|order| order.value().is_some()).count();
        let position = orders.get_ref().bookmark();

        let write = database.begin_write()?;
        let mut totals = write.open_table(TOTALS)?;
        let before = totals.get("orders")?.map_or(0, |total| total.value());
        totals.insert("orders", before + puts as u64)?;
        drop(totals);
        write.store_position("counter", position)?;
        write.commit()?;
        orders.set_acknowledged(position);
    }
}
