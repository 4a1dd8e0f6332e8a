use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use bytes::BytesMut;
use futures::stream;
use prost::Message as _;
use prost_reflect::{Kind, MessageDescriptor};
use serde::de::DeserializeSeed;
use tonic::codegen::Service;

use super::methods::{METHODS, Method};
use super::reader::Message;
use super::writer::{Progress, Writer};
use crate::rules::{Answer, Operation, Query};
use crate::wire::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, Compare, DeleteRangeResponse, HashKvResponse,
    PutRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
    compare, request_op, response_op,
};
use crate::wire::mvccpb::KeyValue;
use crate::{Etcd, Limits, Store, StoreError};

fn method(path: &str) -> &'static Method {
    METHODS.iter().find(|method| method.path == path).unwrap()
}

fn read(path: &str, json: &str) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    let reader = Message {
        message: &method(path).input,
        out: &mut out,
    };
    let read = reader.deserialize(&mut serde_json::Deserializer::from_str(json));
    read.map(|()| out).map_err(|error| error.to_string())
}

/// Writes the message, of which `part` bytes arrive at a time, in steps of so many bytes of text.
fn write(message: MessageDescriptor, encoded: &[u8], part: usize, most: usize) -> String {
    let (mut input, mut whole, mut text) = (BytesMut::new(), String::new(), String::new());
    let mut parts = encoded.chunks(part);
    let mut writer = Writer::new(message, encoded.len(), &mut text);
    loop {
        match writer.write(&mut input, &mut text, most).unwrap() {
            Progress::Done => return whole + &text,
            Progress::Full => whole += &std::mem::take(&mut text),
            Progress::Starved => input.extend_from_slice(parts.next().unwrap()),
        }
    }
}

#[test]
fn json_in_all_its_forms_becomes_the_same_request() {
    let put = |value: &'static [u8]| RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest {
            key: "a".into(),
            value: value.into(),
            lease: i64::MIN,
            prev_kv: true,
            ..PutRequest::default()
        })),
    };
    let expected = TxnRequest {
        compare: vec![Compare {
            result: compare::CompareResult::NotEqual.into(),
            target: compare::CompareTarget::Create.into(),
            key: "a".into(),
            target_union: Some(compare::TargetUnion::CreateRevision(0)),
            ..Compare::default()
        }],
        success: vec![put(b"\xff\xef"), put(&[7; 300])],
        failure: vec![],
    };
    let long = "BwcH".repeat(100);
    let forms = [
        r#"{"compare":[{"result":"NOT_EQUAL","target":"CREATE","key":"YQ==","create_revision":"0"}],
            "success":[{"request_put":{"key":"YQ==","value":"/+8=","lease":"-9223372036854775808","prev_kv":true}},
                       {"request_put":{"key":"YQ==","value":"LONG","lease":"-9223372036854775808","prev_kv":true}}]}"#,
        r#"{"failure":null,"more":[{}],
            "success":[{"requestPut":{"key":"YQ","value":"_-8","lease":-9223372036854775808,"prevKv":true}},
                       {"requestPut":{"prevKv":true,"lease":-9223372036854775808,"value":"LONG","key":"YQ"}}],
            "compare":[{"result":3,"target":1,"key":"YQ","createRevision":0.0}]}"#,
    ];
    for json in forms {
        let encoded = read("kv/txn", &json.replace("LONG", &long)).unwrap();
        assert_eq!(
            TxnRequest::decode(&encoded[..]).unwrap(),
            expected,
            "{json}"
        );
    }
}

#[test]
fn wrong_values_are_named() {
    for (path, json, said) in [
        (
            "kv/range",
            r#"{"key":5}"#,
            "not a string of base64, as key is",
        ),
        ("kv/range", r#"{"key":"?"}"#, "key is not base64"),
        (
            "kv/range",
            r#"{"key":["YQ=="]}"#,
            "a list is not a string of base64",
        ),
        (
            "kv/range",
            r#"{"limit":"1.5"}"#,
            "not a whole number, as limit is",
        ),
        (
            "kv/range",
            r#"{"limit":1.5}"#,
            "not a whole number, as limit is",
        ),
        (
            "kv/range",
            r#"{"limit":9223372036854775808}"#,
            "too large for limit",
        ),
        ("kv/range", r#"{"keys_only":"true"}"#, "not true or false"),
        (
            "kv/range",
            r#"{"sort_order":"UP"}"#,
            "must be one of NONE, ASCEND, DESCEND",
        ),
        (
            "kv/txn",
            r#"{"success":{}}"#,
            "an object is not a list, as success is",
        ),
        (
            "kv/txn",
            r#"{"success":[5]}"#,
            "not an object, as success is",
        ),
        (
            "watch",
            r#"{"create_request":{"filters":"NOPUT"}}"#,
            "not a list, as filters is",
        ),
        (
            "kv/txn",
            r#"{"success":[{"request_put":{},"request_range":{}}]}"#,
            "request_range cannot follow request_put",
        ),
    ] {
        let refused = read(path, json).unwrap_err();
        assert!(refused.contains(said), "{json}: {refused}");
    }
    let nested = r#"{"success":[{"request_txn":"#.repeat(100);
    read("kv/txn", &nested).unwrap_err();
}

#[test]
fn answers_are_written_however_they_arrive() {
    let header = Some(ResponseHeader {
        cluster_id: u64::MAX,
        revision: -1,
        ..ResponseHeader::default()
    });
    let kv = |key: &'static str, value: &'static [u8]| KeyValue {
        key: key.into(),
        value: value.into(),
        ..KeyValue::default()
    };
    let operation = |response| ResponseOp {
        response: Some(response),
    };
    let txn = TxnResponse {
        header,
        succeeded: true,
        responses: vec![
            operation(response_op::Response::ResponseRange(RangeResponse {
                kvs: vec![kv("a", &[0; 10]), kv("", b""), kv("ab", b"abc")],
                count: 3,
                ..RangeResponse::default()
            })),
            operation(response_op::Response::ResponseDeleteRange(
                DeleteRangeResponse::default(),
            )),
        ],
    };
    let txn_json = r#"{"header":{"cluster_id":"18446744073709551615","revision":"-1"},"succeeded":true,"responses":[{"response_range":{"kvs":[{"key":"YQ==","value":"AAAAAAAAAAAAAA=="},{},{"key":"YWI=","value":"YWJj"}],"count":"3"}},{"response_delete_range":{}}]}"#;
    let alarms = AlarmResponse {
        header: None,
        alarms: [AlarmType::Corrupt as i32, 99]
            .map(|alarm| AlarmMember {
                member_id: 1,
                alarm,
            })
            .into(),
    };
    let alarms_json =
        r#"{"alarms":[{"memberID":"1","alarm":"CORRUPT"},{"memberID":"1","alarm":99}]}"#;
    let hash = HashKvResponse {
        hash: u32::MAX,
        ..HashKvResponse::default()
    };
    // A field of a later version of etcd, at the end.
    let hash = [&hash.encode_to_vec()[..], b"\xfa\x3f\x03abc"].concat();
    for (path, encoded, expected) in [
        ("kv/txn", txn.encode_to_vec(), txn_json),
        ("maintenance/alarm", alarms.encode_to_vec(), alarms_json),
        ("maintenance/hashkv", hash, r#"{"hash":4294967295}"#),
    ] {
        for part in [1, 2, 3, 7, 1000] {
            for most in [1, 10, 1000] {
                let written = write(method(path).output.clone(), &encoded, part, most);
                assert_eq!(written, expected, "parts of {part}, texts of {most}");
            }
        }
    }
}

/// The writer knows the kinds of fields that etcd's answers have.
#[test]
fn every_field_of_an_answer_can_be_written() {
    let mut messages: Vec<_> = METHODS.iter().map(|method| method.output.clone()).collect();
    let mut seen = Vec::new();
    while let Some(message) = messages.pop() {
        if seen.contains(&message) {
            continue;
        }
        for field in message.fields() {
            let is_number = match field.kind() {
                Kind::Message(inner) => {
                    messages.push(inner);
                    false
                }
                Kind::String | Kind::Bytes => false,
                Kind::Bool | Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 => true,
                Kind::Enum(_) => true,
                other => panic!("{}: {other:?}", field.full_name()),
            };
            assert!(!is_number || !field.is_list(), "{}", field.full_name());
            assert!(!field.is_map(), "{}", field.full_name());
        }
        seen.push(message);
    }
}

struct NoStore;

impl Store for NoStore {
    async fn read(&self, _: Query) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    fn event(&self, event: kvwatch::EventRef<'_>) -> crate::wire::mvccpb::Event {
        crate::record::event(event)
    }
}

#[tokio::test]
async fn bodies_are_read_however_they_arrive() {
    let (_publisher, hub) = kvwatch::Builder::new().spawn().unwrap();
    let mut router = Etcd::builder(hub, Arc::new(NoStore)).build().gateway();
    let long = format!(r#"{{"key":"YQ==","value":"{}"}}"#, r"AAAA\n".repeat(10_000));
    for (path, body, expected) in [
        ("kv/put", &long[..], StatusCode::NOT_IMPLEMENTED),
        ("kv/put", &long[..long.len() - 1], StatusCode::BAD_REQUEST),
        (
            "maintenance/defragment",
            " null",
            StatusCode::NOT_IMPLEMENTED,
        ),
        ("maintenance/defragment", "nul", StatusCode::BAD_REQUEST),
    ] {
        for size in [1, 3, 20_000] {
            let parts = body.as_bytes().chunks(size);
            let parts: Vec<std::io::Result<_>> = parts.map(|part| Ok(part.to_vec())).collect();
            let body = Body::from_stream(stream::iter(parts));
            let request = Request::post(format!("/v3/{path}")).body(body).unwrap();
            let response = router.call(request).await.unwrap();
            assert_eq!(response.status(), expected, "{path} in parts of {size}");
        }
    }
}

#[tokio::test]
async fn requests_that_arrive_in_part_share_the_limit() {
    let (_publisher, hub) = kvwatch::Builder::new().spawn().unwrap();
    let limits = Limits {
        partial_bytes_in_total: 10_000,
        ..Limits::default()
    };
    let etcd = Etcd::builder(hub, Arc::new(NoStore)).limits(limits).build();
    let mut router = etcd.gateway();
    for (letters, expected) in [
        (4_000, StatusCode::NOT_IMPLEMENTED),
        (40_000, StatusCode::TOO_MANY_REQUESTS),
    ] {
        let value = "A".repeat(letters);
        let parts = [r#"{"key":"YQ==","value":""#, &value, r#""}"#];
        let parts = parts.map(|part| Ok::<_, std::io::Error>(part.to_owned()));
        let body = Body::from_stream(stream::iter(parts));
        let request = Request::post("/v3/kv/put").body(body).unwrap();
        let response = router.call(request).await.unwrap();
        assert_eq!(response.status(), expected, "{letters}");
    }
}
