//! A fake etcd for tests, whose watches fragment, repeat and lag. A test restores a backup by assigning an earlier clone.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::Revision;

use super::Probe;
use crate::wire::etcdserverpb::{RangeResponse, ResponseHeader, WatchResponse};
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

/// The keys of the range, as they are at a revision.
pub(super) type Keys = BTreeMap<Bytes, KeyValue>;

/// A history. Every written key is in the range. A revision without events stands for a write outside of it.
#[derive(Clone)]
pub(super) struct Upstream {
    pub(super) cluster: u64,
    pub(super) term: u64,
    compacted: Revision,
    /// By revision, from 0 on: the events in the range, and the keys after them.
    log: Vec<(Vec<Event>, Keys)>,
}

/// An open watch.
pub(super) struct Watch {
    next: Revision,
    /// The revision that its member has applied.
    applied: Revision,
    is_created: bool,
}

impl Upstream {
    pub(super) fn new() -> Self {
        let empty = (Vec::new(), Keys::new());
        Self {
            cluster: 7,
            term: 2,
            compacted: 0,
            // An empty etcd is at revision 1.
            log: vec![empty.clone(), empty],
        }
    }

    pub(super) fn revision(&self) -> Revision {
        self.log.len() as Revision - 1
    }

    pub(super) fn keys(&self, revision: Revision) -> &Keys {
        &self.log[revision as usize].1
    }

    pub(super) fn events(&self, revision: Revision) -> &[Event] {
        &self.log[revision as usize].0
    }

    /// Writes a transaction of these keys. `None` deletes a key that is there.
    pub(super) fn write<'a>(&mut self, changes: impl IntoIterator<Item = (&'a str, Option<u8>)>) {
        let revision = self.revision().cast_signed() + 1;
        let (mut events, mut keys) = (Vec::new(), self.keys(self.revision()).clone());
        for (key, value) in changes {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let old = keys.get(&key);
            let kv = match value {
                Some(value) => KeyValue {
                    create_revision: old.map_or(revision, |old| old.create_revision),
                    version: old.map_or(1, |old| old.version + 1),
                    value: vec![value].into(),
                    ..KeyValue::default()
                },
                None if old.is_none() => continue,
                None => KeyValue::default(),
            };
            let kv = KeyValue {
                key: key.clone(),
                mod_revision: revision,
                ..kv
            };
            let kind = match value {
                Some(_) => EventType::Put,
                None => EventType::Delete,
            };
            match value {
                Some(_) => keys.insert(key, kv.clone()),
                None => keys.remove(&key),
            };
            events.push(Event {
                r#type: kind.into(),
                kv: Some(kv),
                prev_kv: None,
            });
        }
        self.log.push((events, keys));
    }

    pub(super) fn compact(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision.min(self.revision()));
    }

    /// A delete at the compacted revision is not always kept.
    pub(super) fn forget_deletes(&mut self) {
        let events = &mut self.log[self.compacted as usize].0;
        events.retain(|event| event.r#type != i32::from(EventType::Delete));
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster,
            revision: self.revision().cast_signed(),
            raft_term: self.term,
            ..ResponseHeader::default()
        })
    }

    pub(super) fn probe(&self) -> Probe {
        Probe::of(&self.header().expect("it has one"))
    }

    /// A read at a revision, or nothing if that is compacted.
    fn read(&self, revision: Revision) -> Option<&Keys> {
        let at = if revision == 0 {
            self.revision()
        } else {
            revision
        };
        (at >= self.compacted).then(|| self.keys(at))
    }

    /// A page of two keys.
    pub(super) fn list(&self, from: Option<Bytes>, revision: Revision) -> Option<RangeResponse> {
        let keys = self.read(revision)?.range(from.unwrap_or_default()..);
        let mut kvs: Vec<KeyValue> = keys.map(|entry| entry.1.clone()).take(3).collect();
        let more = kvs.len() > 2;
        kvs.truncate(2);
        Some(RangeResponse {
            header: self.header(),
            kvs,
            more,
            ..RangeResponse::default()
        })
    }

    pub(super) fn count(&self, revision: Revision) -> Option<RangeResponse> {
        let keys = self.read(revision)?;
        Some(RangeResponse {
            header: self.header(),
            count: keys.len() as i64,
            ..RangeResponse::default()
        })
    }

    pub(super) fn verify(&self, revision: Revision, names: &[Bytes]) -> Option<RangeResponse> {
        let keys = self.read(revision)?;
        let named = names.iter().filter_map(|name| keys.get(name).cloned());
        Some(RangeResponse {
            kvs: named.collect(),
            ..self.count(revision)?
        })
    }

    pub(super) fn open(&self, start: Revision, rng: &mut Rng) -> Watch {
        Watch {
            next: start,
            // A member may be behind, and says `created` all the same.
            applied: self.revision() - rng.u64(0..=self.revision().min(3)),
            is_created: false,
        }
    }

    /// The next responses of a watch.
    pub(super) fn send(&self, watch: &mut Watch, rng: &mut Rng) -> Vec<WatchResponse> {
        let header = ResponseHeader {
            revision: watch.applied.cast_signed(),
            ..self.header().unwrap_or_default()
        };
        let response = WatchResponse {
            header: Some(header),
            ..WatchResponse::default()
        };
        if !watch.is_created {
            watch.is_created = true;
            let created = true;
            return vec![WatchResponse {
                created,
                ..response
            }];
        }
        if watch.next < self.compacted {
            let cancelled = WatchResponse {
                canceled: true,
                compact_revision: self.compacted.cast_signed(),
                ..WatchResponse::default()
            };
            return vec![cancelled];
        }
        watch.applied = (watch.applied + rng.u64(0..4)).clamp(watch.applied, self.revision());
        if watch.next > watch.applied {
            // A response without events is a progress notification.
            return vec![response];
        }
        // Now and then etcd repeats a revision.
        let first = watch.next - u64::from(rng.u8(0..16) == 0 && watch.next > self.compacted + 1);
        let last = rng.u64(watch.next..=watch.applied);
        let revisions = self.log[first as usize..=last as usize].iter();
        let events: Vec<Event> = revisions.flat_map(|entry| entry.0.clone()).collect();
        watch.next = last + 1;
        if events.is_empty() {
            return Vec::new();
        }
        let size = rng.usize(1..=events.len());
        let parts = events.chunks(size);
        let count = parts.len();
        let fragment = |(nth, part): (usize, &[Event])| WatchResponse {
            events: part.to_vec(),
            fragment: nth + 1 < count,
            ..response.clone()
        };
        parts.enumerate().map(fragment).collect()
    }
}
