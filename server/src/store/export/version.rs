//! A version of a key, and its row in etcd's files.

use bytes::BufMut;
use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, int64};

/// The bytes of a row's name: the revision, `_`, the position, and `t` for a delete.
pub(super) const NAME_BYTES: usize = 18;

/// A version of a key.
pub(crate) struct Version<'v> {
    pub(crate) revision: Revision,
    /// The position in its transaction.
    pub(crate) position: u32,
    pub(crate) key: &'v [u8],
    /// Empty for a delete.
    pub(crate) record: &'v [u8],
}

/// Called with each version.
pub(crate) type Visit<'v> = dyn FnMut(Version<'_>) -> Result<(), StoreError> + 'v;

/// A reusable buffer for one row of etcd's bucket of keys.
#[derive(Default)]
pub(crate) struct EtcdRow {
    name: Vec<u8>,
    value: Vec<u8>,
}

impl EtcdRow {
    /// Returns the name and the value of a version's row.
    pub(crate) fn encode(&mut self, version: &Version<'_>) -> Result<[&[u8]; 2], StoreError> {
        self.name.clear();
        self.name
            .extend(revision_name(version.revision, version.position));
        if version.record.is_empty() {
            self.name.push(b't');
        }
        self.value.clear();
        for (field, tag) in fields(version.key, version.record)?.into_iter().zip(1..) {
            match field {
                Field::Bytes([]) | Field::Number(0) => {}
                Field::Number(number) => int64::encode(tag, &number, &mut self.value),
                Field::Bytes(bytes) => {
                    encode_key(tag, WireType::LengthDelimited, &mut self.value);
                    encode_varint(bytes.len() as u64, &mut self.value);
                    self.value.put_slice(bytes);
                }
            }
        }
        Ok([&self.name, &self.value])
    }
}

/// The length of the value that [`EtcdRow::encode`] returns.
pub(super) fn value_bytes(key: &[u8], record: &[u8]) -> Result<usize, StoreError> {
    let lengths = fields(key, record)?.map(|field| match field {
        Field::Bytes([]) | Field::Number(0) => 0,
        Field::Number(number) => 1 + encoded_len_varint(number.cast_unsigned()),
        Field::Bytes(bytes) => 1 + encoded_len_varint(bytes.len() as u64) + bytes.len(),
    });
    Ok(lengths.iter().sum())
}

/// How etcd writes a revision and a position.
pub(super) fn revision_name(revision: Revision, position: u32) -> [u8; NAME_BYTES - 1] {
    let mut name = [b'_'; NAME_BYTES - 1];
    name[..8].copy_from_slice(&revision.to_be_bytes());
    name[9..].copy_from_slice(&u64::from(position).to_be_bytes());
    name
}

#[derive(Clone, Copy)]
enum Field<'f> {
    Bytes(&'f [u8]),
    Number(i64),
}

/// The fields of `mvccpb.KeyValue` in the order of their tags. Unlike a decoded [record](kvwatch_etcd::record),
/// they need no copy.
fn fields<'f>(key: &'f [u8], record: &'f [u8]) -> Result<[Field<'f>; 6], StoreError> {
    let (value, numbers) = match record.split_last_chunk::<32>() {
        Some(parts) => parts,
        None if record.is_empty() => (record, &[0; 32]),
        None => return Err(StoreError::damaged("there is a record that is too short")),
    };
    let number = |nth: usize| Field::Number(i64::from_le_bytes(numbers.as_chunks().0[nth]));
    let (key, value) = (Field::Bytes(key), Field::Bytes(value));
    Ok([key, number(0), number(1), number(2), value, number(3)])
}

#[cfg(test)]
mod tests {
    use kvwatch_etcd::record;
    use kvwatch_etcd::wire::mvccpb::KeyValue;
    use prost::Message;

    use super::*;

    #[test]
    fn rows_equal_encoded_messages() {
        let mut row = EtcdRow::default();
        for (length, lease) in [(0, 0), (127, -1), (128, 7), (20_000, i64::MAX)] {
            let kv = KeyValue {
                key: "key".into(),
                create_revision: 2,
                mod_revision: 300,
                version: 4,
                value: vec![b'v'; length].into(),
                lease,
            };
            let version = Version {
                revision: 300,
                position: 0,
                key: &kv.key,
                record: &record::encode(&kv),
            };
            assert_eq!(row.encode(&version).unwrap()[1], kv.encode_to_vec());
            let measured = value_bytes(version.key, version.record).unwrap();
            assert_eq!(measured, kv.encoded_len());
        }
    }
}
