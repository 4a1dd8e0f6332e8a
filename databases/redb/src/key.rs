//! Keys of watched tables, as watchers see them.

use std::num::NonZero;

use kvwatch_log::key::table_prefix;
pub use kvwatch_log::key::{KeyReader, KeyWriter};
use redb::{Key, Legacy, TableDefinition, TableHandle, Value};

use crate::stored::Stored;

/// A key of redb that can be watched: its bytes sort as the keys do.
///
/// redb stores integers little-endian and compares them as numbers. Watchers compare bytes: a range of keys
/// is a range of bytes. This trait translates between the two. It is implemented for every key type of redb:
/// integers, `NonZero` integers, `bool`, `char`, text, bytes, `()`, `Uuid` with the feature `uuid`, and options, arrays
/// and tuples of them. Implement it for a key type of your own with the methods of [`KeyWriter`] and
/// [`KeyReader`], in the order in which your type compares its parts.
///
/// ```
/// use kvwatch_redb::WatchKey;
/// use kvwatch_redb::key::{KeyReader, KeyWriter};
/// use redb::{Key, TypeName, Value};
/// use std::cmp::Ordering;
///
/// #[derive(Debug)]
/// struct UserId;
///
/// impl Value for UserId {
///     type SelfType<'a> = u32;
///     type AsBytes<'a> = [u8; 4];
///
///     fn fixed_width() -> Option<usize> {
///         Some(4)
///     }
///     fn from_bytes<'a>(data: &'a [u8]) -> u32
///     where
///         Self: 'a,
///     {
///         u32::from_bytes(data)
///     }
///     fn as_bytes<'a, 'b: 'a>(id: &'a u32) -> [u8; 4]
///     where
///         Self: 'b,
///     {
///         id.to_le_bytes()
///     }
///     fn type_name() -> TypeName {
///         TypeName::new("my-program::UserId")
///     }
/// }
///
/// impl Key for UserId {
///     fn compare(one: &[u8], two: &[u8]) -> Ordering {
///         u32::compare(one, two)
///     }
/// }
///
/// impl WatchKey for UserId {
///     fn write(id: &u32, key: &mut KeyWriter) {
///         u32::write(id, key);
///     }
///     fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
///         u32::read(key)
///     }
/// }
/// ```
pub trait WatchKey: Key + 'static {
    /// Writes a key so that bytes compare as keys do.
    fn write(value: &Self::SelfType<'_>, key: &mut KeyWriter);
    /// Reads what [`write`](Self::write) wrote, and returns redb's own bytes of the key: those of
    /// [`Value::as_bytes`]. `None` if it is no such key.
    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>>;
}

/// The keys of a table, for [`Hub::watch`](kvwatch::Hub::watch): each is the table's name, a slash and the key.
///
/// ```
/// use kvwatch::Selector;
/// use redb::TableDefinition;
///
/// const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
/// assert_eq!(kvwatch_redb::selector(SETTINGS), Selector::prefix("settings/"));
/// ```
#[must_use]
pub fn selector<K: Key + 'static, V: Value + 'static>(
    table: TableDefinition<'_, K, V>,
) -> kvwatch::Selector {
    kvwatch::Selector::prefix(table_prefix(table.name()))
}

/// A key of a table as watchers see it.
///
/// ```
/// use kvwatch::Selector;
/// use kvwatch_redb::watched_key;
/// use redb::TableDefinition;
///
/// const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
/// const USERS: TableDefinition<u32, &str> = TableDefinition::new("users");
/// assert_eq!(watched_key(SETTINGS, "port"), "settings/port");
/// assert_eq!(watched_key(USERS, 258), b"users/\x00\x00\x01\x02"[..]);
///
/// // The users from 100 to 199:
/// let users = Selector::range(watched_key(USERS, 100)..watched_key(USERS, 200));
/// assert!(users.matches(&watched_key(USERS, 150)));
/// ```
#[must_use]
pub fn watched_key<'a, K: WatchKey, V: Value + 'static>(
    table: TableDefinition<'_, K, V>,
    key: impl std::borrow::Borrow<K::SelfType<'a>>,
) -> bytes::Bytes {
    let mut bytes = KeyWriter::after(&table_prefix(table.name()));
    K::write(key.borrow(), &mut bytes);
    bytes.into_bytes().into()
}

/// Decodes a key that a watcher has received: the inverse of [`watched_key`]. Returns `None` if it is not a key of
/// this table.
///
/// ```
/// use kvwatch_redb::{table_key, watched_key};
/// use redb::TableDefinition;
///
/// const SCORES: TableDefinition<(&str, i32), u64> = TableDefinition::new("scores");
/// let watched = watched_key(SCORES, ("Ada", -5));
/// assert_eq!(table_key(SCORES, &watched).unwrap().value(), ("Ada", -5));
/// assert!(table_key(SCORES, "settings/port").is_none());
/// ```
#[must_use]
pub fn table_key<K: WatchKey, V: Value + 'static>(
    table: TableDefinition<'_, K, V>,
    watched: impl AsRef<[u8]>,
) -> Option<Stored<K>> {
    let key = stored_key::<K>(watched.as_ref(), &table_prefix(table.name()))?;
    Some(Stored::new(key.into()))
}

/// Redb's own bytes of a key that watchers got from a table with this prefix.
pub(crate) fn stored_key<K: WatchKey>(watched: &[u8], prefix: &str) -> Option<Vec<u8>> {
    let mut key = KeyReader::new(watched.strip_prefix(prefix.as_bytes())?);
    K::read(&mut key).filter(|_| key.is_empty())
}

macro_rules! unsigned {
    ($($type:ty)*) => { $(
        impl WatchKey for $type {
            fn write(value: &$type, key: &mut KeyWriter) {
                key.fixed(&value.to_be_bytes());
            }

            fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
                let value = <$type>::from_be_bytes(key.fixed()?);
                Some(value.to_le_bytes().to_vec())
            }
        }
    )* };
}

macro_rules! signed {
    ($($type:ty)*) => { $(
        impl WatchKey for $type {
            fn write(value: &$type, key: &mut KeyWriter) {
                key.signed(value.to_be_bytes());
            }

            fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
                let value = <$type>::from_be_bytes(key.signed()?);
                Some(value.to_le_bytes().to_vec())
            }
        }
    )* };
}

unsigned!(u8 u16 u32 u64 u128);
signed!(i8 i16 i32 i64 i128);

macro_rules! non_zero {
    ($($type:ty)*) => { $(
        impl WatchKey for NonZero<$type> {
            fn write(value: &Self, key: &mut KeyWriter) {
                <$type>::write(&value.get(), key);
            }

            fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
                <$type>::read(key).filter(|stored| <$type>::from_bytes(stored) != 0)
            }
        }
    )* };
}

non_zero!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128);

#[cfg(feature = "uuid")]
impl WatchKey for uuid::Uuid {
    fn write(value: &Self, key: &mut KeyWriter) {
        key.fixed(value.as_bytes());
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        <&[u8; 16]>::read(key)
    }
}

impl<T: WatchKey> WatchKey for Legacy<T> {
    fn write(value: &T::SelfType<'_>, key: &mut KeyWriter) {
        T::write(value, key);
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        T::read(key)
    }
}

impl<T: WatchKey, const N: usize> WatchKey for [T; N] {
    fn write(value: &Self::SelfType<'_>, key: &mut KeyWriter) {
        key.inner(|key| value.iter().for_each(|item| T::write(item, key)));
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        let items: Vec<_> = (0..N).map(|_| key.inner(T::read)).collect::<Option<_>>()?;
        let value = std::array::from_fn(|nth| T::from_bytes(&items[nth]));
        let bytes = <Self as Value>::as_bytes(&value);
        Some(AsRef::<[u8]>::as_ref(&bytes).to_vec())
    }
}

impl WatchKey for () {
    fn write((): &(), _: &mut KeyWriter) {}

    fn read(_: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        Some(Vec::new())
    }
}

impl<T: WatchKey> WatchKey for Option<T> {
    fn write(value: &Option<T::SelfType<'_>>, key: &mut KeyWriter) {
        key.fixed(&[u8::from(value.is_some())]);
        if let Some(value) = value {
            T::write(value, key);
        }
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        let stored = match key.fixed::<1>()? {
            [0] => None,
            [1] => Some(T::read(key)?),
            _ => return None,
        };
        let value = stored.as_deref().map(T::from_bytes);
        let bytes = <Self as Value>::as_bytes(&value);
        Some(AsRef::<[u8]>::as_ref(&bytes).to_vec())
    }
}

impl WatchKey for bool {
    fn write(value: &bool, key: &mut KeyWriter) {
        key.fixed(&[u8::from(*value)]);
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        let value = key.fixed::<1>()?;
        (value[0] <= 1).then(|| value.to_vec())
    }
}

impl WatchKey for char {
    fn write(value: &char, key: &mut KeyWriter) {
        key.fixed(&u32::from(*value).to_be_bytes());
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        let value = char::from_u32(u32::from_be_bytes(key.fixed()?))?;
        Some(char::as_bytes(&value).as_ref().to_vec())
    }
}

impl WatchKey for &'static str {
    fn write(value: &&str, key: &mut KeyWriter) {
        key.bytes(value.as_bytes());
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        String::from_utf8(key.bytes()?).ok().map(String::into_bytes)
    }
}

impl WatchKey for String {
    fn write(value: &String, key: &mut KeyWriter) {
        key.bytes(value.as_bytes());
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        <&str>::read(key)
    }
}

impl WatchKey for &'static [u8] {
    fn write(value: &&[u8], key: &mut KeyWriter) {
        key.bytes(value);
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        key.bytes()
    }
}

impl<const N: usize> WatchKey for &'static [u8; N] {
    fn write(value: &&[u8; N], key: &mut KeyWriter) {
        key.fixed(&value[..]);
    }

    fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
        key.fixed::<N>().map(|bytes| bytes.to_vec())
    }
}

macro_rules! tuple {
    ($($part:ident $name:ident $at:tt)* | $last:ident $last_name:ident $last_at:tt) => {
        impl<$($part: WatchKey,)* $last: WatchKey> WatchKey for ($($part,)* $last,) {
            fn write(value: &Self::SelfType<'_>, key: &mut KeyWriter) {
                $( key.inner(|key| $part::write(&value.$at, key)); )*
                $last::write(&value.$last_at, key);
            }

            fn read(key: &mut KeyReader<'_>) -> Option<Vec<u8>> {
                $( let $name = key.inner($part::read)?; )*
                let $last_name = $last::read(key)?;
                let value = ($( $part::from_bytes(&$name), )* $last::from_bytes(&$last_name),);
                let bytes = <Self as Value>::as_bytes(&value);
                Some(AsRef::<[u8]>::as_ref(&bytes).to_vec())
            }
        }
    };
}

tuple!(| A a 0);
tuple!(A a 0 | B b 1);
tuple!(A a 0 B b 1 | C c 2);
tuple!(A a 0 B b 1 C c 2 | D d 3);
tuple!(A a 0 B b 1 C c 2 D d 3 | E e 4);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 | F f 5);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 F f 5 | G g 6);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 F f 5 G g 6 | H h 7);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 F f 5 G g 6 H h 7 | I i 8);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 F f 5 G g 6 H h 7 I i 8 | J j 9);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 F f 5 G g 6 H h 7 I i 8 J j 9 | K k 10);
tuple!(A a 0 B b 1 C c 2 D d 3 E e 4 F f 5 G g 6 H h 7 I i 8 J j 9 K k 10 | L l 11);

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    /// Keys in their order.
    fn check<K: WatchKey>(keys: &[K::SelfType<'_>])
    where
        for<'a> K::SelfType<'a>: Debug,
    {
        let write = |key| {
            let mut bytes = KeyWriter::after("table/");
            K::write(key, &mut bytes);
            bytes.into_bytes()
        };
        let watched: Vec<Vec<u8>> = keys.iter().map(write).collect();
        assert!(watched.is_sorted_by(|one, two| one < two), "{keys:?}");
        for (key, watched) in keys.iter().zip(&watched) {
            let stored = stored_key::<K>(watched, "table/");
            assert_eq!(
                stored.as_deref(),
                Some(K::as_bytes(key).as_ref()),
                "{key:?}"
            );
        }
    }

    #[test]
    fn watched_keys_sort_and_come_back() {
        check::<u8>(&[0, 1, 255]);
        check::<u64>(&[0, 1, 255, 256, u64::MAX]);
        check::<u128>(&[0, 1 << 64, u128::MAX]);
        check::<i8>(&[-128, -1, 0, 127]);
        check::<i64>(&[i64::MIN, -256, -1, 0, 1, 256, i64::MAX]);
        check::<i128>(&[i128::MIN, -1, 0, i128::MAX]);
        check::<bool>(&[false, true]);
        check::<char>(&['\0', 'a', 'ä', '\u{10ffff}']);
        check::<&str>(&["", "\0", "a", "a/b", "b", "ä"]);
        check::<String>(&[String::new(), "a".to_owned()]);
        check::<&[u8]>(&[&[], &[0], &[0, 255], &[255]]);
        check::<&[u8; 2]>(&[&[0, 1], &[1, 0]]);
        check::<()>(&[()]);
        check::<[u8; 2]>(&[[0, 1], [0, 255], [1, 0]]);
        check::<[i16; 2]>(&[[-1, 256], [0, -256], [0, 1]]);
        check::<[&str; 2]>(&[["", "b"], ["a", ""], ["a", "a"], ["a\0", ""]]);
        check::<NonZero<i16>>(&[-256, -1, 1, 256].map(|it| NonZero::new(it).unwrap()));
        check::<Option<NonZero<u32>>>(&[0, 1, 256].map(NonZero::new));
        check::<Legacy<(u16, &str)>>(&[(1, "b"), (256, "a")]);
        #[cfg(feature = "uuid")]
        check::<uuid::Uuid>(&[0, 255, 256, u128::MAX].map(uuid::Uuid::from_u128));
        check::<(&str,)>(&[("a",), ("ab",)]);
        check::<(u8, u8, u8, u8, u8, u8, u8, u8, u8, u8, &str, i8)>(&[
            (0, 1, 2, 3, 4, 5, 6, 7, 8, 9, "a", 1),
            (0, 1, 2, 3, 4, 5, 6, 7, 8, 9, "ab", -1),
        ]);
        check::<Option<u16>>(&[None, Some(0), Some(256)]);
        check::<(Option<&str>, i8)>(&[(None, 1), (Some(""), -1), (Some("a"), -1), (Some("a"), 1)]);
        check::<(i32, &str)>(&[(-1, "b"), (0, "a"), (0, "ab"), (1, "")]);
        check::<(&str, &[u8], u16)>(&[("", &[], 1), ("", &[0], 0), ("a", &[], 0), ("a\0", &[], 0)]);
        check::<((&str, i8), &str)>(&[(("a", -1), "b"), (("a", 1), "a"), (("ab", -1), "")]);
    }

    #[test]
    fn other_bytes_are_no_key() {
        assert_eq!(stored_key::<u32>(b"table/abc", "table/"), None);
        assert_eq!(stored_key::<u32>(b"table/abcde", "table/"), None);
        assert_eq!(stored_key::<u32>(b"tables/abcd", "table/"), None);
        assert_eq!(stored_key::<&str>(b"table/\xff", "table/"), None);
        assert_eq!(stored_key::<NonZero<u8>>(b"table/\0", "table/"), None);
        assert_eq!(stored_key::<bool>(b"table/\x02", "table/"), None);
        assert_eq!(
            stored_key::<char>(b"table/\xff\xff\xff\xff", "table/"),
            None
        );
    }
}
