use serde_json::json;

use super::super::access::Access;
use super::*;
use crate::catalog::choice::Columns;
use crate::connection::fields::Fields;
use crate::pgoutput::Message;

/// The rights to `t(id, body, secret)`, whose last column is hidden.
fn access() -> Access {
    let columns = (1..).zip(["id", "body", "secret"]).map(|(number, name)| {
        json!({
            "name": name, "number": number, "is_readable": name != "secret", "is_generated": false,
            "is_settled": true, "is_published": true, "is_streamed": true,
            "is_granted": name != "secret", "in_key": (name == "id").then_some(1),
        })
    });
    let access = json!({
        "reads_all": false, "has_row_security": false, "has_primary_key": true, "index": 1, "role": "app",
        "is_replaced": false, "columns": Vec::from_iter(columns), "dropped": [], "last_number": 3,
    });
    serde_json::from_value(access).unwrap()
}

/// Describes `t(id, body, secret)`.
fn relation(oid: u8, identity: u8) -> Vec<u8> {
    let mut message = [b"R\0\0\0", &[oid][..], b"public\0t\0", &[identity, 0, 3]].concat();
    for name in ["id", "body", "secret"] {
        message.push(u8::from(name == "id" || identity == b'f'));
        message.extend([name.as_bytes(), &[0; 9]].concat());
    }
    message
}

/// A change of table 1. Each tuple is its marker and a letter per column: `n` for NULL, and `u` for unchanged.
fn change(kind: u8, tuples: &str) -> Vec<u8> {
    let mut message = vec![kind, 0, 0, 0, 1];
    for tuple in tuples.split(' ').map(str::as_bytes) {
        message.extend([tuple[0], 0, 3]);
        for letter in &tuple[1..] {
            if !b"nu".contains(letter) {
                message.extend(b"t\0\0\0\x01");
            }
            message.push(*letter);
        }
    }
    message
}

fn decode(messages: &[Vec<u8>]) -> Result<Vec<String>, Error> {
    let access = access();
    let grant = Grant {
        access: &access,
        chosen: &Columns::All,
        required: &[],
        answers: &[],
        is_keyless: false,
    };
    let mut decoder = Decoder::new(true);
    let mut lines = Vec::new();
    for message in messages {
        match Message::parse(Fields(message), false)?.0 {
            Message::Relation(relation) => decoder.add_relation(&relation),
            Message::Change(change) => {
                decoder.grant(change.oid, &grant)?;
                let incomplete = decoder.change(change, |event| lines.push(summary(event)))?;
                lines.extend(incomplete.map(|key| format!("read {}", key[0].escape_ascii())));
            }
            _ => {}
        }
    }
    Ok(lines)
}

fn summary(event: SlotEvent) -> String {
    let parts = match event {
        SlotEvent::Put { key, row, prev, .. } => [Some(key), Some(row), prev],
        SlotEvent::Delete { key, prev, .. } => [Some(key), None, prev],
        other => panic!("{other:?}"),
    };
    let text = |part: Option<Bytes>| {
        String::from_utf8_lossy(part.as_deref().unwrap_or(b"-")).replace('"', "")
    };
    parts.map(text).join(" ")
}

#[test]
fn old_row_fills_values_and_hides_columns() {
    let lines = decode(&[relation(1, b'f'), change(b'U', "Oaxs Nbus")]).unwrap();
    assert_eq!(
        lines,
        ["t/a - {id:a,body:x}", "t/b {id:b,body:x} {id:a,body:x}"]
    );
}

#[test]
fn key_is_never_the_whole_old_row() {
    let lines = decode(&[relation(1, b'd'), change(b'U', "Kann Nbus")]).unwrap();
    assert_eq!(lines, ["t/a - -", "t/b {id:b} -", "read b"]);
}

#[test]
fn partitions_decide_about_old_rows() {
    let delete = || change(b'D', "Oann");
    let messages = [
        relation(1, b'f'),
        relation(2, b'f'),
        delete(),
        relation(1, b'f'),
        relation(3, b'd'),
        delete(),
        change(b'D', "Oaxn"),
    ];
    assert_eq!(
        decode(&messages).unwrap(),
        ["t/a - {id:a,body:null}", "t/a - -", "t/a - {id:a,body:x}"]
    );
}

#[test]
fn damaged_messages_cause_no_panic() {
    let intact = [relation(1, b'f'), change(b'U', "Oaxs Nbus")];
    for nth in 0..intact.len() {
        for offset in 0..intact[nth].len() {
            let mut messages = intact.clone();
            for byte in b"\0\x01\xffBCMTYcnu" {
                messages[nth][offset] = *byte;
                assert!(decode(&messages).unwrap_or_default().len() <= 3);
            }
            messages[nth].truncate(offset);
            assert!(decode(&messages).unwrap_or_default().len() <= 1);
        }
    }
}
