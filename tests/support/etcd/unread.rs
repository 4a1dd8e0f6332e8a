//! A client that sends and does not read.

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::Request;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, WatchRequest};
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// One connection with one watch stream. Each request is a frame of its own, as etcd's client sends
/// it, and no response is read.
#[derive(Debug)]
pub struct UnreadWatch {
    address: String,
    client: SendRequest<Bytes>,
    requests: SendStream<Bytes>,
    /// Dropping it would reset the stream.
    _responses: ResponseFuture,
    /// The same for the answers to [`call`](Self::call).
    answers: Vec<RecvStream>,
    connection: JoinHandle<()>,
}

impl UnreadWatch {
    /// Opens the stream.
    ///
    /// # Panics
    /// If the server does not accept it.
    pub async fn open(address: &str) -> Self {
        let tcp = TcpStream::connect(address).await.expect("a connection");
        // The stream that is not read must leave room for others.
        let connecting = Builder::new()
            .initial_connection_window_size(1 << 20)
            .handshake(tcp);
        let (mut client, connection) = connecting.await.expect("a handshake");
        let connection = tokio::spawn(async move { drop(connection.await) });
        let head = head(address, "Watch/Watch");
        let (responses, requests) = client.send_request(head, false).expect("a stream");
        Self {
            address: address.to_owned(),
            client,
            requests,
            _responses: responses,
            answers: Vec::new(),
            connection,
        }
    }

    /// Sends a request on the stream. An error shows in the next [`put`](Self::put).
    pub fn send(&mut self, request: RequestUnion) {
        let request = WatchRequest {
            request_union: Some(request),
        };
        drop(
            self.requests
                .send_data(framed(&request.encode_to_vec()), false),
        );
    }

    /// Makes a call on the same connection, and does not read the answer once it has begun. `path` names
    /// the call, as in `KV/Range`.
    ///
    /// # Panics
    /// If the connection has ended.
    pub async fn call(&mut self, path: &str, request: &[u8]) {
        let head = head(&self.address, path);
        let (answer, mut body) = self.client.send_request(head, false).expect("a stream");
        let sent = body.send_data(framed(request), true);
        sent.expect("it is open");
        let answer = answer.await.expect("an answer");
        self.answers.push(answer.into_body());
    }

    /// Puts a key on the same connection.
    ///
    /// # Errors
    /// If the connection has ended.
    pub async fn put(&self, key: &str) -> Result<(), h2::Error> {
        let request = PutRequest {
            key: key.to_owned().into(),
            ..PutRequest::default()
        };
        let mut client = self.client.clone().ready().await?;
        let head = head(&self.address, "KV/Put");
        let (answer, mut body) = client.send_request(head, false)?;
        body.send_data(framed(&request.encode_to_vec()), true)?;
        let mut answer = answer.await?.into_body();
        while let Some(data) = answer.data().await {
            answer.flow_control().release_capacity(data?.len())?;
        }
        Ok(())
    }
}

fn head(address: &str, path: &str) -> Request<()> {
    Request::post(format!("http://{address}/etcdserverpb.{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .expect("a request")
}

fn framed(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(0);
    bytes.put_u32(message.len() as u32);
    bytes.put_slice(message);
    bytes.freeze()
}

impl Drop for UnreadWatch {
    fn drop(&mut self) {
        self.connection.abort();
    }
}
