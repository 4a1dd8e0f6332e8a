//! One connection to a member of etcd, which many clients' calls share.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::rt::Executor;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::body::Body;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::uri::{Authority, Scheme};
use tonic::codegen::http::{self, Request, Response, Uri};

use super::tls::UpstreamTls;

/// The longest time for a connection to an address to be made, and for the first answer on it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// An address that has not answered in this time is tried on beside the next one of the same name.
const HEAD_START: Duration = Duration::from_millis(250);
/// The time between two tries to reach a member that is away.
const RETRY: Duration = Duration::from_secs(1);
/// A member that is silent for this long, while calls wait for it, is pinged. etcd refuses pings within five
/// seconds of each other.
const PING_INTERVAL: Duration = Duration::from_secs(6);
/// The longest time for the answer to a ping. Then the connection ends, and its calls do.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes of one answer that wait for a client. The connection as a whole has no such limit:
/// otherwise clients that do not read would hold up all others.
const STREAM_WINDOW: u32 = 64 * 1024;
const CONNECTION_WINDOW: u32 = i32::MAX as u32;

/// A member, with its connection if there is one.
pub(super) struct Member {
    scheme: Scheme,
    authority: Authority,
    tls: Option<UpstreamTls>,
    has_quorum: AtomicBool,
    state: Mutex<State>,
}

type ConnectError = Box<dyn Error + Send + Sync>;

enum State {
    New,
    Connected(Connection),
    /// Until [`reconnect`] reaches it. No call waits for it.
    Away,
}

impl State {
    /// The connection, or `None` for a member that is away. Without either one has to be made.
    fn connection(&self) -> Option<Option<Connection>> {
        match self {
            Self::Connected(connection) if !connection.calls.is_closed() => {
                Some(Some(connection.clone()))
            }
            Self::Away => Some(None),
            _ => None,
        }
    }
}

/// A connection for any number of calls.
#[derive(Clone)]
pub(super) struct Connection {
    calls: SendRequest<Body>,
    /// Closed when every [task](Tasks) of the connection has ended.
    open: watch::Receiver<()>,
}

/// Runs the tasks of one connection.
#[derive(Clone)]
struct Tasks(Arc<watch::Sender<()>>);

impl<F> Executor<F> for Tasks
where
    F: Future<Output: Send> + Send + 'static,
{
    fn execute(&self, task: F) {
        let open = Arc::clone(&self.0);
        tokio::spawn(async move {
            task.await;
            drop(open);
        });
    }
}

impl Connection {
    /// Sends a request, and returns the head of the answer.
    ///
    /// # Errors
    /// The request, unless the member may have seen it.
    pub(super) async fn send(
        mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, Option<Request<Body>>> {
        tokio::select! {
            biased;
            answer = self.calls.try_send_request(request) => {
                answer.map_err(|mut error| error.take_message())
            }
            // hyper can lose a call that is made while the connection ends (hyper #4122).
            Err(_) = self.open.changed() => Err(None),
        }
    }
}

impl Member {
    /// `None` if the URL names no host.
    pub(super) fn new(url: &Uri, tls: Option<UpstreamTls>) -> Option<Self> {
        Some(Self {
            scheme: url.scheme().cloned().unwrap_or(Scheme::HTTP),
            authority: url.authority().cloned()?,
            tls,
            has_quorum: AtomicBool::new(false),
            state: Mutex::new(State::New),
        })
    }

    /// Whether it has answered a linearizable read lately. A learner never does.
    pub(super) fn has_quorum(&self) -> bool {
        self.has_quorum.load(Ordering::Relaxed)
    }

    pub(super) fn set_has_quorum(&self, has_quorum: bool) {
        if self.has_quorum.swap(has_quorum, Ordering::Relaxed) && !has_quorum {
            tracing::warn!(member = %self.authority, "a member of etcd has no quorum");
        }
    }

    /// Completes the URI of a request to this member. A client's own `:authority` stays.
    pub(super) fn complete(&self, uri: &mut Uri) {
        let mut parts = std::mem::take(uri).into_parts();
        parts.scheme = Some(self.scheme.clone());
        parts
            .authority
            .get_or_insert_with(|| self.authority.clone());
        *uri = Uri::from_parts(parts).unwrap_or_default();
    }

    /// The connection, which is made if there is none. `None` if the member is away.
    pub(super) async fn connection(self: &Arc<Self>) -> Option<Connection> {
        if let Some(known) = self.state.lock().await.connection() {
            return known;
        }
        // A task of its own: it finds out whether the member is away, however soon the caller gives up.
        tokio::spawn(Arc::clone(self).reach()).await.ok()?
    }

    async fn reach(self: Arc<Self>) -> Option<Connection> {
        let mut state = self.state.lock().await;
        if let Some(known) = state.connection() {
            // Another call has found out meanwhile.
            return known;
        }
        match self.connect().await {
            Ok(connection) => {
                *state = State::Connected(connection.clone());
                Some(connection)
            }
            Err(error) => {
                tracing::warn!(member = %self.authority, %error, "a member of etcd is away");
                *state = State::Away;
                tokio::spawn(reconnect(Arc::downgrade(&self)));
                None
            }
        }
    }

    /// Makes a connection on which the member answers.
    async fn connect(self: &Arc<Self>) -> Result<Connection, ConnectError> {
        let default_port = if self.tls.is_some() { 443 } else { 80 };
        let port = self.authority.port_u16().unwrap_or(default_port);
        let addresses = timeout(CONNECT_TIMEOUT, lookup_host((self.host(), port))).await??;
        self.connect_to_any(addresses).await
    }

    /// Connects to the first address that answers. Each has all of [`CONNECT_TIMEOUT`], so a machine that is
    /// dead does not hide the others of its name.
    async fn connect_to_any(
        self: &Arc<Self>,
        mut addresses: impl Iterator<Item = SocketAddr>,
    ) -> Result<Connection, ConnectError> {
        let mut outcome = Err("its name has no address".into());
        // Those that are late end with this function.
        let mut attempts = JoinSet::new();
        loop {
            if let Some(address) = addresses.next() {
                let member = Arc::clone(self);
                attempts.spawn(async move {
                    timeout(CONNECT_TIMEOUT, member.connect_to(address)).await?
                });
            }
            match timeout(HEAD_START, attempts.join_next()).await {
                Ok(Some(attempt)) => outcome = attempt?,
                Ok(None) => return outcome,
                Err(_) => {}
            }
            if outcome.is_ok() {
                return outcome;
            }
        }
    }

    /// A machine accepts connections for a server that stands still, so the server must answer.
    async fn connect_to(&self, address: SocketAddr) -> Result<Connection, ConnectError> {
        let connection = self.open(address).await?;
        let answer = connection.clone().send(self.health_check()?).await;
        answer.map_err(|_| io::Error::from(io::ErrorKind::ConnectionReset))?;
        Ok(connection)
    }

    /// Any answer to it will do, as that of a server which does not know it.
    fn health_check(&self) -> Result<Request<Body>, http::Error> {
        // A message without fields, behind its flag and its length.
        let message = "\0\0\0\0\0".to_owned();
        let mut request = Request::post("/grpc.health.v1.Health/Check")
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(Body::new(message))?;
        self.complete(request.uri_mut());
        Ok(request)
    }

    /// An IPv6 address stands in brackets, which do not belong to it.
    fn host(&self) -> &str {
        self.authority.host().trim_matches(['[', ']'])
    }

    async fn open(&self, address: SocketAddr) -> Result<Connection, ConnectError> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let connection = match &self.tls {
            None => handshake(stream).await,
            Some(tls) => {
                let name = ServerName::try_from(self.host().to_owned())?;
                let stream = tls.connector()?.connect(name, stream).await?;
                handshake(stream).await
            }
        };
        Ok(connection?)
    }
}

/// Tries to reach a member that is away, until it answers or the proxy is dropped.
async fn reconnect(member: Weak<Member>) {
    while let Some(member) = member.upgrade() {
        if let Ok(connection) = member.connect().await {
            *member.state.lock().await = State::Connected(connection);
            return;
        }
        drop(member);
        sleep(RETRY).await;
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<Connection> {
    let (is_open, open) = watch::channel(());
    let tasks = Tasks(Arc::new(is_open));
    let (calls, connection) = http2::Builder::new(tasks.clone())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // h2 counts very late responses to cancelled calls as errors, and by default closes after 1,024.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .handshake(TokioIo::new(stream))
        .await?;
    // Ends with the last call, once the proxy and its members are dropped.
    tasks.execute(connection);
    Ok(Connection { calls, open })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tonic::service::Routes;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;

    use super::*;
    use crate::source::late_member;

    #[tokio::test]
    async fn late_responses_keep_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(late_member::serve(listener));
        let member = Member::new(&format!("http://{address}").parse().unwrap(), None).unwrap();
        let connection = member.open(address).await.unwrap();
        for call in 0..late_member::CALLS {
            let request = member.health_check().unwrap().map(|_| Body::empty());
            assert!(connection.clone().send(request).await.is_ok(), "{call}");
        }
    }

    #[tokio::test]
    async fn a_machine_that_is_silent_does_not_hide_the_others_of_its_name() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &member].map(|listener| listener.local_addr().unwrap());
        let server = Server::builder().add_routes(Routes::default());
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(member)));

        let name = Member::new(&"http://etcd.example:2379".parse().unwrap(), None);
        let name = Arc::new(name.unwrap());
        let connected = name.connect_to_any(addresses.into_iter()).await;
        assert!(connected.is_ok(), "{:?}", connected.err());
        let silent = name.connect_to_any(addresses.into_iter().take(1)).await;
        assert!(silent.is_err());
    }
}
