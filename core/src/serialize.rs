//! Serde support for changes, events and bookmarks. Requires the `serde` feature.
//!
//! ```json
//! {"revision": 7, "key": "app/port", "value": "81", "prev_value": "80"}
//! {"revision": 8, "key": "app/port", "value": null}
//! ```
//!
//! In human-readable formats such as JSON, bytes are a string if they are valid UTF-8, and a list of
//! numbers otherwise. The value of a delete is `null`. The previous value is `null` if the key did not
//! exist, and omitted if it is unavailable. A change has the same fields without the revision. Binary
//! formats include every field, and keep bytes as bytes.
//!
//! In human-readable formats a bookmark is a string such as `"5eed-42"`, because JavaScript rounds
//! large numbers. Binary formats store its two numbers.
//!
//! Inside tagged and untagged enums, serde may read a value by the rules of the other kind of format.
//! No representation in one kind may therefore mean something else in the other.

use std::fmt;
use std::str;

use bytes::Bytes;
use serde::de::{self, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bookmark::Bookmark;
use crate::change::{Change, PrevValue, Revision};
use crate::event::{Event, EventRef};

struct BytesRef<'a>(&'a [u8]);

impl Serialize for BytesRef<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(self.0);
        }
        match str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_seq(self.0),
        }
    }
}

/// Writes a change, with its revision if it is an event.
fn serialize<S: Serializer>(
    serializer: S,
    revision: Option<Revision>,
    key: &[u8],
    value: Option<&[u8]>,
    prev_value: PrevValue<&[u8]>,
) -> Result<S::Ok, S::Error> {
    let skips = serializer.is_human_readable() && prev_value == PrevValue::Unavailable;
    let name = if revision.is_some() {
        "Event"
    } else {
        "Change"
    };
    let fields = 3 + usize::from(revision.is_some()) - usize::from(skips);
    let mut out = serializer.serialize_struct(name, fields)?;
    if let Some(revision) = revision {
        out.serialize_field("revision", &revision)?;
    }
    out.serialize_field("key", &BytesRef(key))?;
    out.serialize_field("value", &value.map(BytesRef))?;
    if skips {
        out.skip_field("prev_value")?;
    } else {
        out.serialize_field("prev_value", &PrevValueRef(prev_value))?;
    }
    out.end()
}

/// TOML has no `null`: a delete cannot be read back from it, and a previous value that did not exist
/// becomes unavailable.
impl Serialize for Change {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let prev = self.prev.as_ref().map(|value| &**value);
        serialize(serializer, None, &self.key, self.value.as_deref(), prev)
    }
}

impl Serialize for EventRef<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value = self.value().map(|value| &**value);
        let prev = self.prev_value().map(|value| &**value);
        serialize(serializer, Some(self.revision()), self.key(), value, prev)
    }
}

impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_ref().serialize(serializer)
    }
}

/// A previous value in formats that need not be read by people, some of which confuse a missing
/// value with a missing field. No variant is written as its name alone, which would be a value.
#[derive(Serialize, Deserialize)]
enum TaggedPrevValue<B> {
    Unavailable(()),
    Absent(()),
    Value(B),
}

impl<B> From<PrevValue<B>> for TaggedPrevValue<B> {
    fn from(value: PrevValue<B>) -> Self {
        match value {
            PrevValue::Unavailable => Self::Unavailable(()),
            PrevValue::Absent => Self::Absent(()),
            PrevValue::Value(value) => Self::Value(value),
        }
    }
}

impl<B> From<TaggedPrevValue<B>> for PrevValue<B> {
    fn from(value: TaggedPrevValue<B>) -> Self {
        match value {
            TaggedPrevValue::Unavailable(()) => Self::Unavailable,
            TaggedPrevValue::Absent(()) => Self::Absent,
            TaggedPrevValue::Value(value) => Self::Value(value),
        }
    }
}

/// A previous value, as [`OwnedPrevValue`] reads it.
struct PrevValueRef<'a>(PrevValue<&'a [u8]>);

impl Serialize for PrevValueRef<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let prev_value = self.0.map(BytesRef);
        if !serializer.is_human_readable() {
            return TaggedPrevValue::from(prev_value).serialize(serializer);
        }
        match prev_value {
            PrevValue::Value(value) => serializer.serialize_some(&value),
            _ => serializer.serialize_none(),
        }
    }
}

struct OwnedBytes(Bytes);

impl<'de> Deserialize<'de> for OwnedBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(BytesVisitor)
        } else {
            deserializer.deserialize_byte_buf(BytesVisitor)
        }
    }
}

struct BytesVisitor;

impl<'de> Visitor<'de> for BytesVisitor {
    type Value = OwnedBytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, or a list of bytes")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<OwnedBytes, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<OwnedBytes, E> {
        Ok(OwnedBytes(Bytes::copy_from_slice(bytes)))
    }

    fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<OwnedBytes, E> {
        Ok(OwnedBytes(bytes.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<OwnedBytes, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = list.next_element()? {
            bytes.push(byte);
        }
        Ok(OwnedBytes(bytes.into()))
    }
}

/// A previous value that is not `null`.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a string, or a list of bytes")]
enum AnyPrevValue {
    Value(OwnedBytes),
    Tagged(TaggedPrevValue<OwnedBytes>),
}

#[derive(Default)]
struct OwnedPrevValue(PrevValue);

impl<'de> Deserialize<'de> for OwnedPrevValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let prev_value = if deserializer.is_human_readable() {
            match Option::deserialize(deserializer)? {
                None => PrevValue::Absent,
                Some(AnyPrevValue::Value(value)) => PrevValue::Value(value),
                Some(AnyPrevValue::Tagged(tagged)) => tagged.into(),
            }
        } else {
            TaggedPrevValue::deserialize(deserializer)?.into()
        };
        Ok(Self(prev_value.map(|value| value.0)))
    }
}

#[derive(Deserialize)]
#[serde(rename = "Change", deny_unknown_fields)]
struct OwnedChange {
    key: OwnedBytes,
    /// Not left out by accident: a change without a value deletes the key.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<OwnedBytes>,
    #[serde(default)]
    prev_value: OwnedPrevValue,
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let change = OwnedChange::deserialize(deserializer)?;
        Ok(Self {
            key: change.key.0,
            value: change.value.map(|value| value.0),
            prev: change.prev_value.0,
        })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Bookmark", rename = "Bookmark")]
struct BookmarkNumbers {
    epoch: u64,
    revision: Revision,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a bookmark such as \"5eed-42\"")]
enum AnyBookmark {
    Text(String),
    Numbers(#[serde(with = "BookmarkNumbers")] Bookmark),
}

impl Serialize for Bookmark {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        BookmarkNumbers::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Bookmark {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return BookmarkNumbers::deserialize(deserializer);
        }
        match AnyBookmark::deserialize(deserializer)? {
            AnyBookmark::Text(text) => text.parse().map_err(de::Error::custom),
            AnyBookmark::Numbers(bookmark) => Ok(bookmark),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;
    use crate::{Builder, WatchOptions};

    fn changes() -> Vec<(Change, &'static str)> {
        let prev = |value| Change::put("a", "2").with_prev_value(value);
        vec![
            (Change::put("a", "1"), r#"{"key":"a","value":"1"}"#),
            (Change::delete("a"), r#"{"key":"a","value":null}"#),
            (Change::put(&b"\xff"[..], ""), r#"{"key":[255],"value":""}"#),
            (
                prev(PrevValue::Absent),
                r#"{"key":"a","value":"2","prev_value":null}"#,
            ),
            (
                prev(PrevValue::Value("1".into())),
                r#"{"key":"a","value":"2","prev_value":"1"}"#,
            ),
        ]
    }

    #[test]
    fn change_is_what_it_was_after_json_and_a_binary_format() {
        for (change, json) in changes() {
            assert_eq!(serde_json::to_string(&change).unwrap(), json);
            assert_eq!(serde_json::from_str::<Change>(json).unwrap(), change);
            let binary = rmp_serde::to_vec(&change).unwrap();
            assert_eq!(rmp_serde::from_slice::<Change>(&binary).unwrap(), change);
        }
        for wrong in [r#"{"key":"a"}"#, r#"{"key":"a","value":null,"valeu":"1"}"#] {
            assert!(serde_json::from_str::<Change>(wrong).is_err(), "{wrong}");
        }
    }

    /// RON reads `Some("1")` where a value may be missing, and not `"1"`. JSON shows no difference.
    /// The serializer of a formatter does: it refuses what may be missing.
    #[test]
    fn previous_value_is_written_as_one_that_may_be_missing() {
        let written = |value: &dyn Fn(&mut fmt::Formatter<'_>) -> fmt::Result| {
            write!(String::new(), "{}", fmt::from_fn(value))
        };
        let prev_value = PrevValueRef(PrevValue::Value(b"1"));
        assert!(written(&|f| prev_value.serialize(f)).is_err());
        assert!(written(&|f| BytesRef(b"1").serialize(f)).is_ok());
    }

    #[test]
    fn event_has_its_revision_before_the_fields_of_its_change() {
        let (mut publisher, hub) = Builder::new().start_revision(6).spawn().unwrap();
        let options = WatchOptions::new().prev_value(true);
        let mut watcher = hub.watch_with("a", options).unwrap();
        let changes = changes()
            .into_iter()
            .filter(|(change, _)| change.key() == "a");
        for (revision, (change, json)) in (7..).zip(changes) {
            publisher.publish(change).unwrap();
            let event = watcher.recv().unwrap();
            let expected = json.replacen('{', &format!("{{\"revision\":{revision},"), 1);
            assert_eq!(serde_json::to_string(&event).unwrap(), expected);
        }
    }

    #[test]
    fn bookmark_is_a_text_for_people_and_two_numbers_in_a_binary_format() {
        let bookmark = Bookmark {
            epoch: u64::MAX,
            revision: 7,
        };
        let text = r#""ffffffffffffffff-7""#;
        assert_eq!(serde_json::to_string(&bookmark).unwrap(), text);
        assert_eq!(serde_json::from_str::<Bookmark>(text).unwrap(), bookmark);
        let binary = rmp_serde::to_vec(&bookmark).unwrap();
        assert_eq!(binary.len(), 1 + 9 + 1);
        assert_eq!(
            rmp_serde::from_slice::<Bookmark>(&binary).unwrap(),
            bookmark
        );
        let wrong = serde_json::from_str::<Bookmark>(r#""5eed""#).unwrap_err();
        assert!(wrong.to_string().contains("such as 5eed-42"), "{wrong}");
    }

    /// serde reads the contents of such an enum by the rules for people, whatever the format.
    #[test]
    fn change_and_bookmark_are_what_they_were_within_an_enum_with_a_tag() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Message {
            Change(Change),
            Position { after: Bookmark },
        }
        let after = Bookmark {
            epoch: 5,
            revision: 7,
        };
        let unavailable = Change::put("a", "1");
        let changes = changes().into_iter().map(|(change, _)| change);
        let messages = changes.chain([unavailable]).map(Message::Change);
        for message in messages.chain([Message::Position { after }]) {
            let binary = rmp_serde::to_vec_named(&message).unwrap();
            assert_eq!(rmp_serde::from_slice::<Message>(&binary).unwrap(), message);
            let json = serde_json::to_string(&message).unwrap();
            assert_eq!(serde_json::from_str::<Message>(&json).unwrap(), message);
        }
    }
}
