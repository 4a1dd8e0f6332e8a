//! Calls whose requests never end, on one connection.

use std::future::poll_fn;

use bytes::{BufMut, Bytes, BytesMut};
use h2::SendStream;
use h2::client::ResponseFuture;
use http::Request;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// Calls that have sent nearly all of their requests. Dropping them closes their connection.
#[derive(Debug)]
pub struct HalfSent {
    /// Dropping one would reset its call.
    requests: Vec<SendStream<Bytes>>,
    answers: Vec<ResponseFuture>,
    connection: JoinHandle<()>,
}

impl HalfSent {
    /// Starts `calls` calls of a method. Each announces a request of `bytes` bytes and sends all but
    /// the last one.
    ///
    /// # Panics
    /// If the server does not accept the connection or the calls.
    pub async fn start(address: &str, path: &str, calls: usize, bytes: u32) -> Self {
        let mut request = BytesMut::new();
        request.put_u8(0);
        request.put_u32(bytes);
        request.put_bytes(0, bytes as usize - 1);
        Self::send(address, path, calls, request.freeze()).await
    }

    /// Starts calls that each send a whole message, and leave their streams open.
    pub async fn without_end(address: &str, path: &str, calls: usize, message: &[u8]) -> Self {
        let length = (message.len() as u32).to_be_bytes();
        let request = [&[0], &length[..], message].concat();
        Self::send(address, path, calls, request.into()).await
    }

    async fn send(address: &str, path: &str, calls: usize, request: Bytes) -> Self {
        let tcp = TcpStream::connect(address).await.expect("a connection");
        let (mut client, connection) = h2::client::handshake(tcp).await.expect("a handshake");
        let connection = tokio::spawn(async move { drop(connection.await) });
        let (mut requests, mut answers) = (Vec::new(), Vec::new());
        for _ in 0..calls {
            let head = Request::post(format!("http://{address}{path}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(())
                .expect("a request");
            client = client.ready().await.expect("a free stream");
            let (answer, mut body) = client.send_request(head, false).expect("a stream");
            body.send_data(request.clone(), false).expect("it is open");
            requests.push(body);
            answers.push(answer);
        }
        Self {
            requests,
            answers,
            connection,
        }
    }

    /// Ends the requests, and waits until all their bytes are sent.
    pub async fn end(&mut self) {
        for request in &mut self.requests {
            // Capacity for more is granted once the bytes before have left. A refused call gets none.
            request.reserve_capacity(1);
            while request.capacity() == 0
                && matches!(poll_fn(|cx| request.poll_capacity(cx)).await, Some(Ok(_)))
            {
            }
            drop(request.send_data(Bytes::new(), true));
        }
    }

    /// The gRPC status of the call that is refused first.
    ///
    /// # Panics
    /// If none is refused in time.
    pub async fn refusal(&mut self) -> String {
        let first = futures::future::select_all(&mut self.answers);
        let first = tokio::time::timeout(crate::HANG, first).await;
        let answer = first.expect("a refusal in time").0;
        let answer = answer.expect("the connection is open");
        let status = answer.headers().get("grpc-status").expect("a refusal");
        status.to_str().expect("text").to_owned()
    }
}

impl Drop for HalfSent {
    fn drop(&mut self) {
        self.connection.abort();
    }
}
