//! JSON as a client reads it, which ignores the types and fields that it does not know.

use serde_json::Value;

/// The types of messages that a test knows, each with its fields, separated by spaces.
pub(crate) type Known = &'static [(&'static str, &'static str)];

#[track_caller]
pub(crate) fn parse(text: &str) -> Value {
    match serde_json::from_str(text) {
        Ok(value) => value,
        Err(error) => panic!("{error}: {text}"),
    }
}

/// Drops the unknown fields of a message, and of the objects in its lists. Returns `None` for an unknown type.
///
/// A list has the fields that `known` gives for its name. Other objects, such as rows, stay whole.
pub(crate) fn keep_known(known: Known, kind: &str, mut message: Value) -> Option<Value> {
    let (_, fields) = known.iter().find(|(name, _)| *name == kind)?;
    let object = message.as_object_mut().expect("a message is an object");
    object.retain(|name, _| fields.split(' ').any(|field| field == name));
    for (name, value) in object {
        for item in value.as_array_mut().into_iter().flatten() {
            *item = keep_known(known, &format!("{name}[]"), item.take()).expect("a known list");
        }
    }
    Some(message)
}

#[test]
fn drops_only_unknown_types_and_fields() {
    const KNOWN: Known = &[("put", "key row list"), ("list[]", "key")];
    let later = parse(r#"{"key":"a","new":1,"row":{"new":1},"list":[{"key":"b","new":1}]}"#);
    let known = parse(r#"{"key":"a","row":{"new":1},"list":[{"key":"b"}]}"#);
    assert_eq!(keep_known(KNOWN, "put", later.clone()), Some(known));
    assert_eq!(keep_known(KNOWN, "new", later), None);
}
