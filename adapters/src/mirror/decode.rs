//! Decoding the values of a mirror, once for all readers.

use super::map::{Entry, Map, Raw};
use super::pack::pack_event;
use super::view::View;
use crate::EventRef;

/// What a mirror makes of the values of the store.
pub(super) trait Decode<T>: Send {
    /// Inserts the value of an event. Returns `false` if the mirror must not hold the key.
    fn insert(&mut self, event: EventRef<'_>, map: &mut Map<T>) -> bool;

    /// What the mirror holds after this read of the store.
    fn read(&mut self, read: View) -> View<T>;

    /// The same view, if the mirror holds undecoded values. [`read`](Self::read) then returns its map at no cost.
    fn undecoded<'a>(&self, _view: &'a View<T>) -> Option<&'a View> {
        None
    }
}

/// Leaves the values as they are.
pub(super) struct Undecoded;

impl Decode<Raw> for Undecoded {
    fn insert(&mut self, event: EventRef<'_>, map: &mut Map<Raw>) -> bool {
        let Some((key, value)) = pack_event(event) else {
            return false;
        };
        map.insert(key, value, event.revision());
        true
    }

    fn read(&mut self, read: View) -> View {
        read
    }

    fn undecoded<'a>(&self, view: &'a View) -> Option<&'a View> {
        Some(view)
    }
}

/// Calls a function of the user.
pub(super) struct DecodeWith<F>(pub(super) F);

impl<T, F> Decode<T> for DecodeWith<F>
where
    F: FnMut(&[u8], &[u8]) -> Option<T> + Send,
{
    fn insert(&mut self, event: EventRef<'_>, map: &mut Map<T>) -> bool {
        let Some((key, value)) = pack_event(event) else {
            return false;
        };
        let Some(decoded) = (self.0)(&key, &value) else {
            return false;
        };
        map.insert_decoded(key, Entry::new(value, event.revision(), decoded));
        true
    }

    fn read(&mut self, read: View) -> View<T> {
        let mut map = Map::new();
        for (key, entry) in read.entries() {
            if let Some(decoded) = (self.0)(key, entry.value()) {
                let entry = Entry::new(entry.value().clone(), entry.revision(), decoded);
                map.insert_decoded(key.clone(), entry);
            }
        }
        View {
            map,
            revision: read.revision,
            changed: read.changed,
            epoch: read.epoch,
            missing: read.missing,
            may_contain_up_to: read.may_contain_up_to,
            awaits_reload: read.awaits_reload,
            last_complete: read.last_complete,
        }
    }
}
