//! What a client sends before its first request: a TLS handshake, and the preface of HTTP/2 if it speaks
//! that.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvwatch_etcd::ClientInfo;
use kvwatch_http::admission::Overflow;
use tokio::io::AsyncReadExt;
use tonic::transport::server::TcpConnectInfo;

use super::entrance::{Entrance, Peer, Serves};
use super::stream::{Connection, Io, PREFACE, Traffic};
use crate::net::tls::Tls;

/// How clients begin their connections.
#[derive(Clone)]
pub(crate) struct Handshake {
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) serves: Serves,
    /// How long a client may take for all of it.
    pub(crate) timeout: Duration,
    pub(crate) traffic: Arc<Traffic>,
}

impl Handshake {
    /// Completes the handshake. A client that is silent, or speaks another protocol, loses its
    /// connection: an open one costs the server a descriptor.
    pub(super) async fn run(
        self,
        stream: Box<dyn Io>,
        peer: TcpConnectInfo,
    ) -> io::Result<Connection> {
        let handshake = async {
            let (io, client) = self.secure(stream, peer, self.serves.protocols()).await?;
            self.begin(io, client).await
        };
        tokio::time::timeout(self.timeout, handshake).await?
    }

    /// Refuses a client that arrived while the process was full, unless it sends a probe.
    pub(super) async fn screen(
        self,
        stream: Box<dyn Io>,
        peer: TcpConnectInfo,
        overflow: Overflow,
    ) -> Option<Connection> {
        // Probes fall back on HTTP/1.1. gRPC clients cannot, so refusing them costs no key exchange.
        let secured = overflow.limit(self.secure(stream, peer, &["http/1.1"]));
        let (io, client) = secured.await?.ok()?;
        let probe = overflow.screen(io).await?;
        self.begin(Box::new(probe), client).await.ok()
    }

    /// Completes the TLS handshake, if the address has TLS.
    async fn secure(
        &self,
        stream: Box<dyn Io>,
        peer: TcpConnectInfo,
        protocols: &[&str],
    ) -> io::Result<(Box<dyn Io>, ClientInfo)> {
        let Some(tls) = &self.tls else {
            return Ok((stream, ClientInfo::new(peer)));
        };
        let stream = tls.accept(stream, protocols).await?;
        let client = tls.client(peer, stream.get_ref().1);
        Ok((Box::new(stream), client))
    }

    async fn begin(&self, mut io: Box<dyn Io>, client: ClientInfo) -> io::Result<Connection> {
        let entrance = Entrance {
            serves: self.serves,
            has_tls: self.tls.is_some(),
        };
        let begin = read_begin(&mut io).await?;
        let (peer, traffic) = (Peer { client, entrance }, Arc::clone(&self.traffic));
        Ok(Connection::new(io, begin, peer, traffic))
    }
}

/// Reads the preface of HTTP/2, or some bytes of the first request of HTTP/1.1.
async fn read_begin(io: &mut Box<dyn Io>) -> io::Result<Bytes> {
    let mut begin = [0; PREFACE.len()];
    let mut length = 0;
    while length < PREFACE.len() {
        let more = io.read(&mut begin[length..]).await?;
        length += more;
        if more == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if !PREFACE.starts_with(&begin[..length]) {
            // Every method is in capital letters.
            if begin[0].is_ascii_uppercase() {
                return Ok(Bytes::copy_from_slice(&begin[..length]));
            }
            let reason = "it speaks neither HTTP/2, which gRPC needs, nor HTTP/1.1";
            return Err(io::Error::new(ErrorKind::InvalidData, reason));
        }
    }
    Ok(Bytes::from_static(PREFACE))
}
