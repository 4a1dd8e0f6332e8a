//! Reading the keys of a large commit ahead of its operations.
//!
//! Each put reads its key, which in a large store takes half of its time. The writer starts at the first put and
//! a second thread at the last one, until they meet. Neither waits for the other.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{Operation, ReadTransaction, StoreError};
use parking_lot::Mutex;

use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::view::ReadView;

/// The bytes of keys and values after which nothing more is read ahead.
const MOST_BYTES: usize = 4 * 1024 * 1024;

/// The puts above which prefetching saves more time than starting its thread takes.
const PUTS: usize = if cfg!(test) { 4 } else { 64 };

/// Keys as they were before a commit. `None` for one that did not exist.
#[derive(Default)]
pub(crate) struct Prefetched {
    keys: Mutex<HashMap<Bytes, Option<KeyValue>>>,
    /// The writer has reached these keys.
    has_met: AtomicBool,
}

impl Prefetched {
    pub(super) fn pays_for(operations: &[Operation]) -> bool {
        let mut puts = operations.iter().flat_map(Operation::likely_puts);
        puts.nth(PUTS).is_some()
    }

    /// Reads the keys of `operations` while `is_wanted`. Nothing may be committed until it returns.
    ///
    /// # Errors
    /// If a key cannot be read. Its operation finds that too.
    pub(super) fn fill(
        &self,
        file: &DataFile,
        operations: &[Operation],
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), StoreError> {
        catch(|| {
            let view = ReadView::of(file)?;
            let mut bytes = 0;
            for key in operations.iter().flat_map(Operation::likely_puts).rev() {
                if bytes > MOST_BYTES || self.has_met.load(Ordering::Relaxed) || !is_wanted() {
                    break;
                }
                let kv = view.get(key, view.revision())?;
                bytes += key.len() + kv.as_ref().map_or(0, |kv| kv.value.len());
                self.keys.lock().insert(key.clone(), kv);
            }
            Ok(())
        })
    }

    /// Takes a key, if it was read.
    #[expect(clippy::option_option, reason = "an entry of the map")]
    pub(super) fn take(&self, key: &Bytes) -> Option<Option<KeyValue>> {
        let kv = self.keys.lock().remove(key)?;
        self.has_met.store(true, Ordering::Relaxed);
        Some(kv)
    }
}
