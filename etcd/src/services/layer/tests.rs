//! Calls whose bodies the test writes by hand.

use std::collections::VecDeque;
use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::{Body as _, Frame};
use kvwatch::{Builder, Revision};
use prost::Message;
use tokio::time;
use tonic::service::Routes;
use tonic::{Code, Status};

use super::*;
use crate::error::{RequestError, StoreError};
use crate::keys::KeyRange;
use crate::rules::{Answer, Operation, Query};
use crate::store::Store;
use crate::transaction::{ReadTransaction, Visitor};
use crate::wire::etcdserverpb::watch_request::RequestUnion;
use crate::wire::etcdserverpb::{
    AuthenticateRequest, LeaseLeasesRequest, MemberListRequest, PutRequest, RangeRequest,
    StatusRequest, WatchCreateRequest, WatchRequest,
};
use crate::wire::mvccpb::KeyValue;

/// A store with one key of two megabytes, which refuses every write.
struct OneKey;

impl ReadTransaction for OneKey {
    fn revision(&self) -> Revision {
        1
    }

    fn scan(&self, _: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
        let kv = KeyValue {
            key: "k".into(),
            value: vec![7; 2_000_000].into(),
            ..KeyValue::default()
        };
        let _ = visit(kv);
        Ok(())
    }
}

impl Store for OneKey {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        query.run(self)
    }

    async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
        Err(StoreError::Full)
    }

    fn event(&self, event: kvwatch::EventRef<'_>) -> crate::wire::mvccpb::Event {
        crate::record::event(event)
    }
}

/// The parts of a body, as they arrive.
struct Parts(VecDeque<Bytes>);

impl http_body::Body for Parts {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(self.0.pop_front().map(|part| Ok(Frame::data(part))))
    }
}

fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    let length = (message.len() as u32).to_be_bytes();
    [&[flag], &length[..], message].concat()
}

fn gzip(message: &[u8]) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(message).unwrap();
    packed.finish().unwrap()
}

/// Sends a body in small parts. Returns the status, and the first bytes of the answer.
async fn call(path: &str, encoding: &str, body: &[u8]) -> (Status, Bytes) {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let etcd = Etcd::builder(hub, Arc::new(OneKey)).build();
    let routes = Routes::new(etcd.kv())
        .add_service(etcd.watch())
        .add_service(etcd.lease())
        .add_service(etcd.maintenance())
        .add_service(etcd.cluster())
        .add_service(etcd.auth());
    let mut service = etcd.layer().layer(routes.prepare());
    let parts = body.chunks(1000).map(Bytes::copy_from_slice).collect();
    let request = Request::post(format!("http://a:1/etcdserverpb.{path}"))
        .header("content-type", "application/grpc")
        .header(ENCODING, encoding)
        .body(Body::new(Parts(parts)))
        .unwrap();
    let response = service.call(request).await.unwrap();
    if let Some(status) = Status::from_header_map(response.headers()) {
        return (status, Bytes::new());
    }
    let mut body = response.into_body();
    let first = std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)).await;
    let first = first.unwrap().unwrap();
    match first.into_data() {
        Ok(data) => (Status::ok(""), data),
        Err(frame) => {
            let trailers = frame.into_trailers().unwrap();
            (Status::from_header_map(&trailers).unwrap(), Bytes::new())
        }
    }
}

#[tokio::test]
async fn every_service_accepts_gzip() {
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest::default())),
    };
    let range = RangeRequest {
        key: "k".into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let put = PutRequest {
        key: "k".into(),
        value: vec![7; 100_000].into(),
        ..PutRequest::default()
    };
    let requests = [
        ("KV/Range", range.encode_to_vec(), Code::Ok),
        ("KV/Put", put.encode_to_vec(), Code::ResourceExhausted),
        (
            "Lease/LeaseLeases",
            LeaseLeasesRequest {}.encode_to_vec(),
            Code::Ok,
        ),
        (
            "Maintenance/Status",
            StatusRequest {}.encode_to_vec(),
            Code::Ok,
        ),
        (
            "Cluster/MemberList",
            MemberListRequest::default().encode_to_vec(),
            Code::Ok,
        ),
        (
            "Auth/Authenticate",
            AuthenticateRequest::default().encode_to_vec(),
            Code::FailedPrecondition,
        ),
        ("Watch/Watch", create.encode_to_vec(), Code::Ok),
    ];
    for (path, message, code) in requests {
        // A client may leave some of its messages as they are.
        for body in [framed(1, &gzip(&message)), framed(0, &message)] {
            let (status, _) = call(path, "gzip", &body).await;
            assert_eq!(status.code(), code, "{path}: {status}");
        }
    }
}

#[tokio::test]
async fn what_cannot_be_decompressed_is_refused() {
    let whole = gzip(&[0; 100_000_000]);
    for path in ["KV/Put", "Watch/Watch"] {
        let (status, _) = call(path, "gzip", &framed(1, &whole)).await;
        assert_eq!(status.message(), RequestError::RequestTooLarge.message());
        let (status, _) = call(path, "gzip", &framed(1, b"no gzip")).await;
        assert!(
            status.message().contains("cannot be decompressed"),
            "{status}"
        );
        let (status, _) = call(path, "deflate", &framed(1, b"")).await;
        assert_eq!(status.code(), Code::Unimplemented, "{status}");
    }
    let mut unpacking = gzip::Unpacking::new([framed(1, &whole).into()].into(), 1_000_000);
    let refused = loop {
        match unpacking.step() {
            Ok(message) => assert!(message.is_none() && unpacking.held() <= 2_100_000),
            Err(status) => break status,
        }
    };
    assert_eq!(refused.message(), RequestError::RequestTooLarge.message());
}

#[tokio::test]
async fn large_answer_arrives_whole() {
    let range = RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    };
    let (status, first) = call("KV/Range", "identity", &framed(0, &range.encode_to_vec())).await;
    assert_eq!((status.code(), first.len()), (Code::Ok, 64 * 1024));
}

#[tokio::test(start_paused = true)]
async fn timeouts_end_requests_without_tonics_server() {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let etcd = Etcd::builder(hub, Arc::new(OneKey)).build();
    let request = Request::post("http://a:1/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "1S")
        .body(Body::new(Silent))
        .unwrap();
    let response = etcd.layer().layer(etcd.kv()).call(request);
    let response = time::timeout(std::time::Duration::from_secs(2), response).await;
    let status = Status::from_header_map(response.unwrap().unwrap().headers());
    assert_eq!(status.unwrap().code(), Code::DeadlineExceeded);
}

/// A body that never arrives.
struct Silent;

impl http_body::Body for Silent {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: std::pin::Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Pending
    }
}
