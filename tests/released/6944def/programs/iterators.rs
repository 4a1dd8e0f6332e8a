//! The items of each receiver's `iter`. Its type has no public name, so `api.rs` cannot state them.

use std::error::Error;

use kvwatch::progress::EventOrProgress;
use kvwatch::{Builder, Change, WatcherExt};

/// Compiles only if `iter` yields what `recv` returns, and the iterator can move to another thread.
macro_rules! iterates_like_recv {
    ($($name:ident: $receiver:ty;)*) => {$(
        fn $name(mut receiver: $receiver) {
            let mut items = vec![receiver.recv()];
            let iterator: Box<dyn Iterator<Item = _> + Send + '_> = Box::new(receiver.iter());
            items.extend(iterator);
        }
    )*};
}

iterates_like_recv! {
    latest: kvwatch::Latest;
    keys: kvwatch::latest::ChangedKeys;
    subscription: kvwatch::Subscription<kvwatch::subscription::FilePositions>;
    state: kvwatch::mirror::StateWatcher;
    etcd: kvwatch_etcd::source::SourceStateWatcher;
    redb: kvwatch_redb::TableWatcher<u64, u64>;
    sqlite_rows: kvwatch_sqlite::Rows<u64>;
    sqlite_table: kvwatch_sqlite::TableWatcher<u64>;
}

pub fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut progress = hub.watch("a")?.with_progress(u64::MAX);
    let mut lengths = hub.watch("a")?.decoded(|_, value| Some(value.len()));
    publisher.publish(Change::put("a", "123"))?;
    if let Some(Ok(EventOrProgress::Event(event))) = progress.iter().next() {
        println!("{event:?}");
    }
    println!("decoded: {:?}", lengths.iter().next().unwrap()?.value);
    Ok(())
}
