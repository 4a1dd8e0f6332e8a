//! Random messages to every call: each gets an answer or a status, and leaves nothing behind.

use bytes::{Buf, BufMut};
use futures::future::join_all;
use futures::stream;
use kvwatch_tests::etcd::{Client, ServerProcess};
use kvwatch_tests::{HANG, Rng};
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

const CALLS: [&str; 15] = [
    "KV/Range",
    "KV/Put",
    "KV/DeleteRange",
    "KV/Txn",
    "KV/Compact",
    "Watch/Watch",
    "Lease/LeaseGrant",
    "Lease/LeaseRevoke",
    "Lease/LeaseKeepAlive",
    "Lease/LeaseTimeToLive",
    "Lease/LeaseLeases",
    "Maintenance/Alarm",
    "Maintenance/Status",
    "Cluster/MemberList",
    "Auth/Authenticate",
];

/// Sends bytes as they are, and does not look at answers.
#[derive(Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::default()
    }
}

impl Decoder for Raw {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}

/// Appends a number as protobuf does.
fn varint(mut number: u64, message: &mut Vec<u8>) {
    while number >= 0x80 {
        message.push(number as u8 | 0x80);
        number >>= 7;
    }
    message.push(number as u8);
}

/// A message of random fields, most of which some call has. One in ten is damaged.
fn message(rng: &mut Rng, depth: u64) -> Vec<u8> {
    let mut message = Vec::new();
    for _ in 0..rng.next_below(5) {
        let field = 1 + rng.next_below(10);
        if rng.next_below(2) == 0 {
            varint(field << 3, &mut message);
            let numbers = [0, 1, 2, rng.next_below(1000), u64::MAX, 1 << 63, 1 << 31];
            varint(numbers[rng.next_below(7) as usize], &mut message);
        } else {
            varint(field << 3 | 2, &mut message);
            let bytes = if depth > 0 && rng.next_below(2) == 0 {
                self::message(rng, depth - 1)
            } else {
                let length = rng.next_below(4) as usize;
                [0, b'a', b'b', 0xff][..length].to_vec()
            };
            varint(bytes.len() as u64, &mut message);
            message.extend(bytes);
        }
    }
    if rng.next_below(10) == 0 && !message.is_empty() {
        let at = rng.next_below(message.len() as u64) as usize;
        message[at] = rng.next_below(256) as u8;
    }
    message
}

/// Sends `count` messages to each call, up to three on one stream.
async fn send(channel: Channel, seed: u64, count: u64) {
    let mut rng = Rng::new(seed);
    let mut grpc = Grpc::new(channel);
    for call in CALLS {
        let path = PathAndQuery::try_from(format!("/etcdserverpb.{call}")).unwrap();
        let mut sent = 0;
        while sent < count {
            let messages: Vec<_> = (0..=rng.next_below(3))
                .map(|_| message(&mut rng, 4))
                .collect();
            sent += messages.len() as u64;
            grpc.ready().await.expect("the server lives");
            let request = tonic::Request::new(stream::iter(messages));
            let answered = async {
                let mut answers = grpc
                    .streaming(request, path.clone(), Raw)
                    .await?
                    .into_inner();
                while answers.message().await?.is_some() {}
                Ok::<_, Status>(())
            };
            // A watch stream goes on when its client has said everything.
            let limit =
                std::time::Duration::from_millis(if call == "Watch/Watch" { 2 } else { 60_000 });
            drop(tokio::time::timeout(limit, answered).await);
        }
    }
}

/// `MESSAGES=n` sends any number to each call.
#[tokio::test]
async fn random_messages_leave_nothing_behind() {
    let count = std::env::var("MESSAGES").map_or(2_000, |count| count.parse().expect("a number"));
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let server = ServerProcess::start_with_log(env!("CARGO_BIN_EXE_server"), &log);
    let (descriptors, memory) = (server.descriptors(), server.memory("VmRSS"));
    let url = format!("http://{}", server.address());
    join_all((0..4).map(async |seed| {
        let channel = Endpoint::from_shared(url.clone()).unwrap().connect().await;
        send(channel.unwrap(), seed, count / 4).await;
    }))
    .await;
    let closed = async {
        while server.descriptors() > descriptors {
            tokio::task::yield_now().await;
        }
    };
    let closed = tokio::time::timeout(HANG, closed).await;
    closed.expect("all connections are closed");
    let grown = server.memory("VmRSS").saturating_sub(memory);
    assert!(grown < 128 << 20, "{grown} bytes more");
    let client = Client::connect(server.address()).await;
    assert!(client.put("k", "v").await.is_ok());
    let log = std::fs::read_to_string(log).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}
