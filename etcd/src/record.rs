//! A key's value with etcd's revisions, version and lease, as one value to publish.
//!
//! ```text
//!   value │ create_revision │ mod_revision │ version │ lease      the last four are 8 bytes each
//! ```
//!
//! Nothing marks a value as a record, so a store says in `Store::event` which form it publishes: [`event`] reads records,
//! and [`plain_event`] passes values on whole.

use bytes::{BufMut, Bytes, BytesMut};
use kvwatch::{EventRef, PrevValue, Revision};
use prost::encoding::{self, WireType, encoded_len_varint, int64, key_len};

use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

/// The bytes of a record after its value.
const TRAILER: usize = 4 * 8;

/// Stands for a `create_revision` of 0 in stored records of earlier releases, if `mod_revision` is 0 too.
const NO_REVISIONS: i64 = i64::from_le_bytes(*b"kvwatch\xff");

/// Encodes a [`KeyValue`], apart from its key, as the value of a [`Change`](kvwatch::Change).
///
/// A store that publishes such records can convert an event to etcd's without reading anything: see
/// [`event`]. Watchers in the same process receive records too, and read them with [`decode`].
///
/// ```
/// use kvwatch_etcd::record;
/// use kvwatch_etcd::wire::mvccpb::KeyValue;
///
/// let kv = KeyValue {
///     key: "a".into(),
///     value: "1".into(),
///     create_revision: 2,
///     mod_revision: 5,
///     version: 3,
///     lease: 0,
/// };
/// assert_eq!(record::decode("a".into(), record::encode(&kv)), Some(kv));
/// assert_eq!(record::decode("a".into(), "too short".into()), None);
/// ```
#[must_use]
pub fn encode(kv: &KeyValue) -> Bytes {
    let mut record = BytesMut::with_capacity(kv.value.len() + TRAILER);
    record.put_slice(&kv.value);
    for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
        record.put_i64_le(number);
    }
    record.freeze()
}

/// Decodes a record. `None` if it is too short to be one. No bytes are copied.
///
/// ```
/// use kvwatch::{Builder, Change};
/// use kvwatch_etcd::record;
/// use kvwatch_etcd::wire::mvccpb::KeyValue;
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("a")?;
/// let kv = KeyValue {
///     key: "a".into(),
///     value: "1".into(),
///     lease: 7,
///     ..KeyValue::default()
/// };
/// publisher.publish(Change::put("a", record::encode(&kv)))?;
///
/// let event = watcher.recv()?;
/// let value = event.value_bytes().expect("a put has a value");
/// assert_eq!(record::decode(event.key_bytes(), value), Some(kv));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub fn decode(key: Bytes, record: Bytes) -> Option<KeyValue> {
    let (value, numbers) = split(&record)?;
    let fields = Fields {
        key: &[],
        value,
        numbers: without_mark(numbers),
    };
    Some(fields.to_key_value(key, &record))
}

/// Splits a record into its value and its numbers, as they are stored.
fn split(record: &[u8]) -> Option<(&[u8], [i64; 4])> {
    let (value, trailer) = record.split_last_chunk::<TRAILER>()?;
    let number = |nth: usize| i64::from_le_bytes(trailer.as_chunks().0[nth]);
    Some((value, std::array::from_fn(number)))
}

fn without_mark(mut numbers: [i64; 4]) -> [i64; 4] {
    if numbers[..2] == [NO_REVISIONS, 0] {
        numbers[0] = 0;
    }
    numbers
}

/// Converts the event of a store that publishes records to etcd's event, for `Store::event`. The last 32 bytes of each
/// value become its numbers, so a store of other values needs [`plain_event`]. The watch service fails a watch if
/// those bytes give a `mod_revision` that is more than 1 above the event's revision.
///
/// ```
/// use kvwatch::{Builder, Change};
/// use kvwatch_etcd::record;
/// use kvwatch_etcd::wire::mvccpb::event::EventType;
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("a")?;
/// let revision = publisher.publish(Change::delete("a"))?;
///
/// let event = record::event(watcher.recv()?.as_ref());
/// assert_eq!(event.r#type(), EventType::Delete);
/// assert_eq!(event.kv.unwrap().mod_revision, revision.cast_signed());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub fn event(event: EventRef<'_>) -> Event {
    convert(event, true)
}

/// Converts the event of a store that publishes plain values to etcd's event, for `Store::event`. The value is
/// unchanged, and `mod_revision` is the event's revision. The other numbers are unknown, and 0.
///
/// ```
/// # use kvwatch::{Builder, Change};
/// # use kvwatch_etcd::record;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("counters")?;
/// let counters = [1_u64; 4].map(u64::to_le_bytes).concat();
/// publisher.publish(Change::put("counters", counters.clone()))?;
///
/// let kv = record::plain_event(watcher.recv()?.as_ref()).kv.unwrap();
/// assert_eq!((kv.value.to_vec(), kv.mod_revision), (counters, 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub fn plain_event(event: EventRef<'_>) -> Event {
    convert(event, false)
}

fn convert(event: EventRef<'_>, has_records: bool) -> Event {
    let read = |value: Bytes, revision| {
        Fields::of(&[], &value, has_records, revision).to_key_value(event.key_bytes(), &value)
    };
    let (kind, kv) = match event.value_bytes() {
        Some(value) => (EventType::Put, read(value, event.revision())),
        None => (EventType::Delete, read(Bytes::new(), event.revision())),
    };
    let prev_kv = match event.prev_value_bytes() {
        PrevValue::Value(value) => Some(read(value, 0)),
        PrevValue::Absent | PrevValue::Unavailable => None,
    };
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv,
    }
}

/// Appends the result of [`event`] to `bytes`, encoded as protobuf, for `Store::encode_event`.
/// Allocates only to grow `bytes`.
pub fn encode_event(event: EventRef<'_>, bytes: &mut Vec<u8>) {
    let key = event.key();
    let value: &[u8] = match event.value() {
        Some(value) => value,
        None => {
            int64::encode(1, &i64::from(i32::from(EventType::Delete)), bytes);
            &[]
        }
    };
    Fields::of(key, value, true, event.revision()).encode(2, bytes);
    if let PrevValue::Value(value) = event.prev_value() {
        Fields::of(key, value, true, 0).encode(3, bytes);
    }
}

/// A [`KeyValue`] that borrows from its event.
struct Fields<'e> {
    key: &'e [u8],
    value: &'e [u8],
    /// In the order of a record.
    numbers: [i64; 4],
}

impl<'e> Fields<'e> {
    /// Reads a record, or else a plain value that was written at `revision`. The empty value of a delete is plain.
    fn of(key: &'e [u8], value: &'e [u8], is_record: bool, revision: Revision) -> Self {
        let (value, numbers) = match split(value) {
            Some((value, numbers)) if is_record => (value, without_mark(numbers)),
            _ => (value, [0, revision.cast_signed(), 0, 0]),
        };
        Self {
            key,
            value,
            numbers,
        }
    }

    /// Shares the bytes of `record`, from which these fields were read.
    fn to_key_value(&self, key: Bytes, record: &Bytes) -> KeyValue {
        let [create_revision, mod_revision, version, lease] = self.numbers;
        KeyValue {
            key,
            value: record.slice(..self.value.len()),
            create_revision,
            mod_revision,
            version,
            lease,
        }
    }

    /// Encodes a [`KeyValue`] as the field `tag` of its event.
    fn encode(&self, tag: u32, bytes: &mut Vec<u8>) {
        let [create, modified, version, lease] = self.numbers;
        let length = bytes_len(1, self.key)
            + number_len(2, create)
            + number_len(3, modified)
            + number_len(4, version)
            + bytes_len(5, self.value)
            + number_len(6, lease);
        bytes.reserve(length + 2 * encoded_len_varint(u64::MAX));
        encoding::encode_key(tag, WireType::LengthDelimited, bytes);
        encoding::encode_varint(length as u64, bytes);
        put_bytes(1, self.key, bytes);
        put_number(2, create, bytes);
        put_number(3, modified, bytes);
        put_number(4, version, bytes);
        put_bytes(5, self.value, bytes);
        put_number(6, lease, bytes);
    }
}

// Protobuf omits empty and zero fields.

fn bytes_len(tag: u32, value: &[u8]) -> usize {
    match value.len() {
        0 => 0,
        length => key_len(tag) + encoded_len_varint(length as u64) + length,
    }
}

fn put_bytes(tag: u32, value: &[u8], bytes: &mut Vec<u8>) {
    if !value.is_empty() {
        encoding::encode_key(tag, WireType::LengthDelimited, bytes);
        encoding::encode_varint(value.len() as u64, bytes);
        bytes.put_slice(value);
    }
}

fn number_len(tag: u32, number: i64) -> usize {
    match number {
        0 => 0,
        number => int64::encoded_len(tag, &number),
    }
}

fn put_number(tag: u32, number: i64, bytes: &mut Vec<u8>) {
    if number != 0 {
        int64::encode(tag, &number, bytes);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use kvwatch::{Builder, Change, Selector, WatchOptions};

    fn record(value: &'static [u8], numbers: [i64; 4]) -> Bytes {
        let [create_revision, mod_revision, version, lease] = numbers;
        encode(&KeyValue {
            value: value.into(),
            create_revision,
            mod_revision,
            version,
            lease,
            ..KeyValue::default()
        })
    }

    /// Converts a put of this value at revision 9, over the same previous value.
    fn converted(value: Bytes, convert: fn(EventRef<'_>) -> Event) -> Event {
        let (mut publisher, hub) = Builder::new().start_revision(8).spawn().unwrap();
        let options = WatchOptions::new().prev_value(true);
        let mut watcher = hub.watch_with("k", options).unwrap();
        let change = Change::put("k", value.clone()).with_prev_value(PrevValue::Value(value));
        publisher.publish(change).unwrap();
        convert(watcher.recv().unwrap().as_ref())
    }

    #[test]
    fn plain_values_keep_their_bytes_and_revision() {
        for value in ["text".into(), record(b"looks like a record", [1; 4])] {
            let event = converted(value.clone(), plain_event);
            let (kv, prev) = (event.kv.unwrap(), event.prev_kv.unwrap());
            assert_eq!((&kv.value, kv.mod_revision), (&value, 9));
            assert_eq!(prev.value, value);
        }
    }

    #[test]
    fn records_keep_their_numbers() {
        let cases = [[2, 9, 3, 7], [2, 5, 3, -1], [500, 900, 7, 0], [0, 9, 0, 0]];
        for numbers in cases.into_iter().chain([[0; 4], [0, 0, 4, 7]]) {
            let kv = converted(record(b"v", numbers), event).kv.unwrap();
            let found = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
            assert_eq!((&kv.value[..], found), (&b"v"[..], numbers));
            assert_eq!(decode("k".into(), record(b"v", numbers)), Some(kv));
        }
    }

    #[test]
    fn reads_the_mark_of_earlier_releases() {
        let stored = [&b"vkvwatch\xff"[..], &[0; 24]].concat();
        let kv = decode("k".into(), stored.into()).unwrap();
        assert_eq!((&kv.value[..], kv.create_revision), (&b"v"[..], 0));
    }

    #[test]
    fn an_event_is_encoded_as_prost_encodes_it() {
        let long: &[u8] = &[7; 1000];
        let mut values = vec![Bytes::new(), "no record".into()];
        for value in [b"", &b"1"[..], long] {
            values.push(record(value, [0; 4]));
            values.push(record(value, [2, 5, 3, 0]));
            values.push(record(value, [1 << 40, i64::MAX, 200, -1]));
        }
        let mut changes = Vec::new();
        for key in ["", "a", "a longer key"] {
            for value in &values {
                changes.push(Change::put(key, value.clone()));
                for prev in &values {
                    let prev = PrevValue::Value(prev.clone());
                    let put = Change::put(key, value.clone()).with_prev_value(prev.clone());
                    changes.extend([put, Change::delete(key).with_prev_value(prev)]);
                }
            }
        }
        let count = changes.len();
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let options = WatchOptions::new().prev_value(true);
        let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
        publisher.publish_transaction(changes).unwrap();
        for _ in 0..count {
            let received = watcher.recv().unwrap();
            let mut bytes = Vec::new();
            encode_event(received.as_ref(), &mut bytes);
            assert_eq!(bytes, event(received.as_ref()).encode_to_vec());
        }
    }
}
