//! The correction of schema names in the stream.
//!
//! After `ALTER SCHEMA a RENAME TO z`, PostgreSQL 15.18 does not describe the tables again, so their changes keep coming as `a.t`.
//! A change that certainly follows the rename therefore gets the name from the catalog. Reconnecting would not do: the new stream
//! has the old name too if its first change is from before the rename.

use super::Session;
use crate::error::Error;
use crate::follow::read::read_end_of_log;
use crate::slot::difference::Difference;
use crate::slot::record::Order;
use crate::slot::state::Member;

impl Session {
    /// Updates `schemas_since` after the state has replaced one with these `earlier` members.
    pub(super) async fn note_schemas(&mut self, earlier: &[Member]) -> Result<(), Error> {
        let mut pairs = earlier.iter().zip(self.state.members());
        if pairs.any(|(old, new)| old.oid != new.oid || old.schema != new.schema) {
            self.schemas_since = read_end_of_log(&mut self.db).await?;
        }
        // The changes that follow a load must have the names of its rows.
        if let (Order::At(position), Some(publication)) =
            (self.state.order(), &self.state.publication)
            && !publication.differs_by(&[Difference::Name])
        {
            self.schemas_since = self.schemas_since.min(position);
        }
        self.correct_schemas();
        Ok(())
    }

    /// Checks the table that the stream has just described.
    pub(super) async fn check_description(&mut self, oid: u32) -> Result<(), Error> {
        let names = self.state.member(oid).zip(self.decoder.name_mut(oid));
        if names.is_some_and(|(today, name)| today.schema != name.schema) {
            // After `SET SCHEMA`, the description may be newer than the state.
            if !self.is_state_current {
                self.read_state().await?;
            }
            self.correct_schemas();
        }
        Ok(())
    }

    pub(super) fn correct_schemas(&mut self) {
        if self.decoder.transaction.commit < self.schemas_since {
            return;
        }
        for member in self.state.members() {
            if let Some(name) = self.decoder.name_mut(member.oid) {
                name.schema.clone_from(&member.schema);
            }
        }
        self.decoder.forget_grants();
    }
}
