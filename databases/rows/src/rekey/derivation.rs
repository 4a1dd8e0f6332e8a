//! The hook that decides what a derived source has.

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View};
use kvwatch::{Change, PrevValue, Selector};

use crate::error::{Cause, RekeyError};
use crate::key;

/// Turns original rows into derived ones. It sees them before any watcher or reader does. An error ends the source.
pub trait Derivation: Send + 'static {
    /// Takes the first rows of a hub, and returns the keys that derive from the `mirrored` ones.
    fn start(&mut self, mirrored: &Selector, rows: &View) -> Result<Selector, RekeyError>;

    /// Runs between receiving rows and deriving from them, and after each proof of the original.
    fn check(&mut self) -> Result<(), &'static str> {
        Ok(())
    }

    /// Derives the changes between two states, which differ only in these keys.
    fn change(
        &mut self,
        keys: impl Iterator<Item = Bytes>,
        rows: [&View; 2],
    ) -> Result<Vec<Change>, RekeyError>;

    /// Returns a function that derives the selected part of a state.
    fn reader(
        &self,
    ) -> impl Fn(&View, &Selector) -> Result<Snapshot, RekeyError> + Clone + Send + Sync + 'static;
}

/// Checks that a table which gets new keys is mirrored in full.
pub fn check_mirrored(table: &str, mirrored: &Selector) -> Result<(), RekeyError> {
    if !mirrored.covers(&key::table(table)) {
        return Err(Cause::NotMirrored(table.to_owned()).into());
    }
    Ok(())
}

/// Splits the key of a row into the prefix of its table and its primary key.
#[must_use]
pub fn split_key(key: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(key.split_at(key.iter().position(|byte| *byte == b'/')? + 1))
}

/// Appends the changes that replace one derived key and value with another.
pub fn replace(
    mut old: Option<(Bytes, Bytes)>,
    new: Option<(Bytes, Bytes)>,
    changes: &mut Vec<Change>,
) {
    let stays = |(old, _): &(Bytes, _)| new.as_ref().is_some_and(|(new, _)| new == old);
    if let Some((key, value)) = old.take_if(|old| !stays(old)) {
        changes.push(Change::delete(key).with_prev_value(PrevValue::Value(value)));
    }
    if let Some((key, value)) = new {
        let prev = old.map_or(PrevValue::Absent, |(_, value)| PrevValue::Value(value));
        changes.push(Change::put(key, value).with_prev_value(prev));
    }
}
