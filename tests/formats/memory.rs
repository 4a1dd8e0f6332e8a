//! A database in memory that holds only a change log.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, RwLock};

use kvwatch_log::{LogDatabase, Rows, RowsMut, VisitRow};

/// The table of the log.
#[derive(Clone, Default)]
pub(crate) struct LogTable(pub(crate) BTreeMap<Vec<u8>, Vec<u8>>);

impl Rows for LogTable {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.0.get(key).cloned())
    }

    fn last(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), Infallible> {
        if let Some((key, value)) = self.0.last_key_value() {
            visit(key, value);
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], visit: &mut VisitRow<'_>) -> Result<(), Infallible> {
        let mut rows = self.0.range(from.to_vec()..);
        _ = rows.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

impl RowsMut for LogTable {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Infallible> {
        self.0.insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), Infallible> {
        self.0.remove(key);
        Ok(())
    }
}

#[derive(Clone, Default)]
pub(crate) struct Memory(pub(crate) Arc<RwLock<LogTable>>);

impl LogDatabase for Memory {
    type Error = Infallible;

    fn read<T>(
        &self,
        work: impl FnOnce(&dyn Rows<Error = Infallible>) -> T,
    ) -> Result<T, Infallible> {
        Ok(work(&*self.0.read().unwrap()))
    }

    fn write<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = Infallible>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Infallible> {
        let mut committed = self.0.write().unwrap();
        let mut table = committed.clone();
        let done = work(&mut table);
        if done.is_ok() {
            *committed = table;
        }
        Ok(done)
    }
}
