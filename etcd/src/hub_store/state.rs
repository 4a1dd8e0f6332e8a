//! The states of a mirror, as a view for etcd's rules.

use kvwatch::Revision;
use kvwatch::mirror::{Mirror, View};

use crate::error::StoreError;
use crate::keys::KeyRange;
use crate::refusal::Refusal;
use crate::transaction::{ReadTransaction, Visitor};
use crate::wire::mvccpb::KeyValue;

/// The state that one query reads, and the mirror that may still have older ones.
pub(super) struct State<T> {
    pub(super) newest: View<T>,
    pub(super) mirror: Mirror<T>,
}

impl<T> ReadTransaction for State<T> {
    fn revision(&self) -> Revision {
        self.newest.revision()
    }

    /// A lag leaves a hole among the past states, so [`scan`](Self::scan) decides for each revision.
    fn compacted(&self) -> Revision {
        0
    }

    fn scan(
        &self,
        keys: &KeyRange,
        revision: Revision,
        visit: Visitor<'_>,
    ) -> Result<(), StoreError> {
        // The hub may have other keys too, and a partial answer would deny that they exist.
        if !self.mirror.selector().covers(&keys.selector()) {
            return Err(StoreError::failed(Refusal::NotMirrored));
        }
        let view = if revision == self.revision() {
            Some(self.newest.clone())
        } else {
            self.mirror.at(revision)
        };
        let view = view.ok_or_else(|| StoreError::failed(Refusal::Compacted))?;
        let entries = view.range(&keys.start()[..]..);
        let mut entries = entries.take_while(|(key, _)| keys.contains(key));
        _ = entries.try_for_each(|(key, entry)| {
            visit(KeyValue {
                key: key.clone(),
                value: entry.value().clone(),
                mod_revision: entry.revision().cast_signed(),
                ..KeyValue::default()
            })
        });
        Ok(())
    }
}
