//! What a client sends before its first request: a TLS handshake, and the preface of HTTP/2 if it speaks
//! that.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvwatch_etcd::ClientInfo;
use tokio::io::AsyncReadExt;
use tonic::transport::server::TcpConnectInfo;

use super::entrance::{Entrance, Peer, Serves};
use super::stream::{Begun, Connection, Io, Traffic};
use crate::net::tls::Tls;

/// The first bytes of every HTTP/2 connection.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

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
            let entrance = Entrance {
                serves: self.serves,
                has_tls: self.tls.is_some(),
            };
            let (mut io, client): (Box<dyn Io>, _) = match self.tls {
                Some(tls) => {
                    let stream = tls.accept(stream, self.serves.protocols()).await?;
                    let client = tls.client(peer, stream.get_ref().1);
                    (Box::new(stream), client)
                }
                None => (stream, ClientInfo::new(peer)),
            };
            let begin = read_begin(&mut io).await?;
            let peer = Peer { client, entrance };
            Ok(Connection::new(Begun::new(io, begin, peer, self.traffic)))
        };
        tokio::time::timeout(self.timeout, handshake).await?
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
