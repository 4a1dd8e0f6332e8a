//! One response of the server, as messages.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use kvwatch::{Bookmark, Lineage};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::clock::Clock;
use super::endpoint::{Endpoint, WatchRequest};
use super::error::ClientError;
use super::response::stream_of;
use crate::protocol::PROOF_INTERVAL;
use crate::protocol::decode::{Decoder, Hello, Message};
use crate::protocol::query::{Barrier, Query};

/// Added to two heartbeats, for a server or a network that is briefly busy.
const SILENCE_MARGIN: Duration = Duration::from_secs(1);

const LONGEST_PROOF_INTERVAL: Duration = Duration::from_secs(1);
const PROOFS_PER_BOUND: u32 = 5;

type Opened = Result<(Hello, Session), ClientError>;

/// Opens sessions.
pub(super) struct Server {
    endpoint: Endpoint,
    timeout: Duration,
    transaction_bytes: usize,
    /// Replaces the server's bound.
    pub(super) stale_after: Option<Duration>,
    /// The address that has answered last. It is tried first.
    preferred: Mutex<Option<SocketAddr>>,
}

impl Server {
    pub(super) fn new(endpoint: Endpoint, timeout: Duration, transaction_bytes: usize) -> Self {
        Self {
            endpoint,
            timeout,
            transaction_bytes,
            stale_after: None,
            preferred: Mutex::default(),
        }
    }

    pub(super) async fn open(&self, query: &Query) -> Opened {
        let request = self.endpoint.request(query);
        let mut request = self.in_time("no token", request).await?;
        let interval = self.stale_after.unwrap_or(Duration::MAX) / PROOFS_PER_BOUND;
        let millis = interval.min(LONGEST_PROOF_INTERVAL).as_millis() as u64;
        request.headers_mut().insert(PROOF_INTERVAL, millis.into());
        let addresses = self.in_time("no address", self.endpoint.resolve()).await?;
        self.open_any(addresses, &request, query.barrier).await
    }

    /// Tries one address after the other, until one is reachable.
    async fn open_any(
        &self,
        mut addresses: Vec<SocketAddr>,
        request: &WatchRequest,
        barrier: Barrier,
    ) -> Opened {
        let preferred = *self.preferred.lock();
        addresses.sort_by_key(|address| Some(*address) != preferred);
        let mut causes = Vec::new();
        for address in addresses {
            let greeting = self.greet(address, request.clone());
            let greeted = match barrier {
                Barrier::Never => self.in_time("no greeting", greeting).await,
                // The server sends comments while it waits, so only a silence counts.
                Barrier::IfMoved | Barrier::Always => greeting.await,
            };
            match greeted {
                Err(ClientError::Unreachable { message }) => causes.push(message),
                answer => {
                    *self.preferred.lock() = answer.is_ok().then_some(address);
                    return answer;
                }
            }
        }
        causes.dedup();
        Err(ClientError::unreachable(causes.join("; ")))
    }

    async fn in_time<T>(
        &self,
        missing: &str,
        step: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let limit = self.timeout;
        let late = |_| ClientError::unreachable(format_args!("{missing} within {limit:?}"));
        timeout(limit, step).await.map_err(late)?
    }

    async fn greet(&self, address: SocketAddr, request: WatchRequest) -> Opened {
        let clock = Clock::start();
        let stream = async { stream_of(self.endpoint.send(address, request).await?).await };
        let mut session = Session {
            body: self.in_time("no greeting", stream).await?,
            unread: Bytes::new(),
            decoder: Decoder::new(self.transaction_bytes),
            silence: self.timeout,
            clock,
        };
        let Message::Hello(hello) = session.next().await? else {
            return Err(ClientError::not_kvwatch("it has no greeting"));
        };
        session.silence = 2 * hello.heartbeat + SILENCE_MARGIN;
        session.clock.greeted(hello.proof);
        Ok((hello, session))
    }
}

pub(super) struct Session {
    body: Incoming,
    unread: Bytes,
    decoder: Decoder,
    silence: Duration,
    pub(super) clock: Clock,
}

impl Session {
    /// Waits for the next message. Every end of the stream is an error.
    pub(super) async fn next(&mut self) -> Result<Message, ClientError> {
        loop {
            let mut input = &self.unread[..];
            let decoded = self.decoder.next(&mut input);
            self.unread.advance(self.unread.len() - input.len());
            match decoded.map_err(|malformed| ClientError::not_kvwatch(malformed.0))? {
                Some(Message::End(reason)) => return Err(ClientError::ended(reason)),
                Some(message) => return Ok(message),
                None => self.unread = self.read().await?,
            }
        }
    }

    async fn read(&mut self) -> Result<Bytes, ClientError> {
        match timeout(self.silence, self.body.frame()).await {
            Ok(Some(Ok(frame))) => Ok(frame.into_data().unwrap_or_default()),
            Ok(Some(Err(_)) | None) => Err(ClientError::unreachable("the connection was closed")),
            Err(_) => Err(ClientError::unreachable("two heartbeats are missing")),
        }
    }
}

/// Whether a store with this lineage has everything up to a bookmark.
pub(super) fn contains(lineage: &Lineage, bookmark: Bookmark) -> bool {
    lineage.kept(bookmark.epoch) >= Some(bookmark.revision)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const GREETING: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\nevent: hello\n\
        data: {\"version\":1,\"epoch\":\"7\",\"heartbeat\":10,\"state\":false,\"lineage\":\"\"}\n\n";

    #[tokio::test]
    async fn passes_over_a_silent_address() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &working].map(|it| it.local_addr().unwrap());
        let endpoint = Endpoint::new(&format!("http://{}", addresses[0]), None, None).unwrap();
        let request = endpoint.request(&Query::default()).await.unwrap();
        let server = Server::new(endpoint, Duration::from_secs(3_600), 1_000);
        let serve = async {
            let _held = silent.accept().await.unwrap();
            tokio::time::pause();
            tokio::time::advance(server.timeout + SILENCE_MARGIN).await;
            tokio::time::resume();
            loop {
                let (mut socket, _) = working.accept().await.unwrap();
                assert!(socket.read(&mut [0; 1_000]).await.unwrap() > 0);
                socket.write_all(GREETING.as_bytes()).await.unwrap();
            }
        };
        let open = async {
            // The second request would wait for an hour if it began with the silent address again.
            for _ in 0..2 {
                let (hello, _) = server
                    .open_any(addresses.into(), &request, Barrier::Never)
                    .await
                    .unwrap();
                assert_eq!(hello.epoch, 7);
            }
        };
        tokio::select! { () = serve => {}, () = open => {} }
    }
}
