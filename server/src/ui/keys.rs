//! The store as the page sees it.
//!
//! Each part of the keys has a read transaction of its own, so a slow browser keeps no old state of the file alive.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::http::HeaderMap;
use bytes::Bytes;
use kvwatch::{EventRef, Hub, Revision};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{KeyRange, ReadTransaction as _, StoreError, record};
use kvwatch_http::page::{self, Keys, Part, Refusal, Row};
use tokio::sync::Semaphore;

use super::guard::{Allowed, Guard};
use crate::error::run_blocking;
use crate::net::http::Health as _;
use crate::store::{ReadView, Store};

/// The most keys of a part, and the most bytes of them.
const PART_KEYS: usize = 1000;
const PART_BYTES: usize = 1024 * 1024;

/// One part is read at a time, whatever the number of browsers: writes need the CPU and the file too.
static READING: Semaphore = Semaphore::const_new(1);

pub(super) struct Shown {
    pub(super) store: Arc<Store>,
    pub(super) guard: Guard,
}

/// The keys that are left to read, and the revision of their state.
type Cursor = (KeyRange, Revision);

impl Shown {
    async fn view<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let _turn = READING.acquire().await;
        let store = Arc::clone(&self.store);
        let read = run_blocking(move || read(&ReadView::of(&store.database())?)).await;
        read.map_err(|error| Refusal::Closed(format!("the store cannot be read: {error}")))
    }
}

impl page::Store for Shown {
    type Viewer = Allowed;
    type Cursor = Cursor;

    fn hub(&self) -> Hub {
        self.store.hub()
    }

    async fn log_in(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        self.guard.check_login(headers).await
    }

    async fn admit(&self, headers: &HeaderMap, prefix: &Bytes) -> Result<Allowed, Refusal> {
        let keys = KeyRange::prefix(prefix.clone());
        self.guard.check(headers, &keys).await
    }

    async fn check(&self, viewer: &Allowed) -> Result<(), Refusal> {
        viewer.check().await
    }

    async fn begin(&self, prefix: &Bytes) -> Result<Keys<Cursor>, Refusal> {
        let (keys, bookmark) = (KeyRange::prefix(prefix.clone()), self.hub().bookmark());
        let cursor = (keys.clone(), bookmark.revision);
        let count = self.view(move |view| view.count(&keys, view.revision()));
        Ok(Keys {
            bookmark,
            count: count.await?,
            cursor,
        })
    }

    async fn read(&self, (keys, revision): Cursor) -> Result<Option<Part<Cursor>>, Refusal> {
        self.view(move |view| {
            let is_kept = view.compacted() <= revision;
            is_kept
                .then(|| read_part(view, &keys, revision))
                .transpose()
        })
        .await
    }

    async fn get(&self, key: &Bytes) -> Result<Option<Row>, Refusal> {
        let key = KeyRange::one(key.clone());
        self.view(move |view| {
            let mut found = None;
            view.scan(&key, view.revision(), &mut |kv| {
                let revision = kv.mod_revision.cast_unsigned();
                found = Some(Row::details(&kv.key, &kv.value, revision, kv.lease));
                ControlFlow::Break(())
            })?;
            Ok(found)
        })
        .await
    }

    fn row(&self, event: EventRef<'_>) -> Option<Row> {
        let decode = |value| record::decode(event.key_bytes(), value);
        Some(match event.value_bytes().and_then(decode) {
            Some(kv) => row(&kv),
            None => Row::delete(event.key()),
        })
    }

    fn problems(&self) -> Vec<String> {
        let problems = self.store.problems().into_iter();
        problems.map(|problem| problem.reason).collect()
    }
}

fn row(kv: &KeyValue) -> Row {
    Row::put(
        &kv.key,
        &kv.value,
        kv.mod_revision.cast_unsigned(),
        kv.lease,
    )
}

fn read_part(
    view: &ReadView,
    keys: &KeyRange,
    revision: Revision,
) -> Result<Part<Cursor>, StoreError> {
    let (mut rows, mut bytes, mut rest) = (Vec::new(), 0, None);
    view.scan(keys, revision, &mut |kv| {
        if rows.len() == PART_KEYS || bytes >= PART_BYTES {
            let (_, end) = keys.to_wire();
            rest = Some((KeyRange::from_wire(kv.key, end), revision));
            return ControlFlow::Break(());
        }
        bytes += kv.key.len() + kv.value.len();
        rows.push(row(&kv));
        ControlFlow::Continue(())
    })?;
    Ok(Part { rows, rest })
}
