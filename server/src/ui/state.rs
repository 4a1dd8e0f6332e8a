//! Reads the keys of a prefix, page by page, as they are at one revision.
//!
//! Each page has a read transaction of its own, so a slow browser keeps no old state of the file alive.

use std::ops::ControlFlow;
use std::sync::Arc;

use kvwatch::Revision;
use kvwatch_etcd::{KeyRange, ReadTransaction as _, StoreError};
use tokio::sync::Semaphore;

use super::rows::Row;
use crate::error::run_blocking;
use crate::store::{ReadView, Store};

/// The most keys of a page, and the most bytes of them.
const PAGE_KEYS: usize = 1000;
const PAGE_BYTES: usize = 1024 * 1024;

/// One page is read at a time, whatever the number of browsers: writes need the processor and the file too.
static READING: Semaphore = Semaphore::const_new(1);

/// Some keys in order.
pub(super) struct Page {
    pub(super) rows: Vec<Row>,
    /// The keys that are left. `None` after the last page.
    pub(super) rest: Option<KeyRange>,
}

/// Reads the first of these keys. `None` if the store no longer knows them at this revision.
pub(super) async fn read(
    store: &Arc<Store>,
    keys: KeyRange,
    revision: Revision,
) -> Result<Option<Page>, StoreError> {
    let _turn = READING.acquire().await;
    let store = Arc::clone(store);
    run_blocking(move || {
        let snapshot = ReadView::of(&store.database())?;
        if snapshot.compacted() > revision {
            return Ok(None);
        }
        read_page(&snapshot, &keys, revision).map(Some)
    })
    .await
}

fn read_page(snapshot: &ReadView, keys: &KeyRange, revision: Revision) -> Result<Page, StoreError> {
    let (mut rows, mut bytes, mut rest) = (Vec::new(), 0, None);
    snapshot.scan(keys, revision, &mut |kv| {
        if rows.len() == PAGE_KEYS || bytes >= PAGE_BYTES {
            let (_, end) = keys.to_wire();
            rest = Some(KeyRange::from_wire(kv.key, end));
            return ControlFlow::Break(());
        }
        bytes += kv.key.len() + kv.value.len();
        rows.push(Row::of(&kv));
        ControlFlow::Continue(())
    })?;
    Ok(Page { rows, rest })
}

/// The number of these keys now.
pub(super) async fn count(store: &Arc<Store>, keys: KeyRange) -> Result<u64, StoreError> {
    let _turn = READING.acquire().await;
    let store = Arc::clone(store);
    run_blocking(move || {
        let snapshot = ReadView::of(&store.database())?;
        snapshot.count(&keys, snapshot.revision())
    })
    .await
}
