//! Serving clients, whatever is behind the service.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::connection::{self, Connection, Handshake, Incoming, Serves, Traffic};
use super::http::{Gate, Rules};
use super::session::{Served, serve_connection};
use super::sockets::Socket;
use super::tls::Tls;
use crate::config::{ListenAddress, ServerOptions};
use crate::error::AnyError;

/// How long clients may take to read the rest of their streams when the server stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The connections that wait until the HTTP/2 server takes them.
const READY_CONNECTIONS: usize = 128;

/// The protection that all addresses of a server share.
#[derive(Clone)]
pub(crate) struct Guards {
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) rules: Arc<Rules>,
}

/// The addresses at which clients connect.
pub(crate) struct Listener {
    incoming: Vec<(Incoming, Handshake)>,
    addresses: Vec<(ListenAddress, Serves)>,
    rules: Arc<Rules>,
    pub(crate) tls: Option<Arc<Tls>>,
    max_concurrent_streams: u32,
    pub(crate) traffic: Arc<Traffic>,
}

impl Listener {
    /// From now on clients can connect. They wait until they are [served](Self::serve).
    pub(crate) fn listen(
        options: &ServerOptions,
        sockets: Vec<(Socket, Serves)>,
        guards: &Guards,
    ) -> Result<Self, AnyError> {
        let mut listener = Self {
            incoming: Vec::new(),
            addresses: Vec::new(),
            rules: Arc::clone(&guards.rules),
            tls: guards.tls.clone(),
            max_concurrent_streams: options.max_concurrent_streams,
            traffic: Arc::default(),
        };
        for (socket, serves) in sockets {
            let address = socket.address.clone();
            let handshake = Handshake {
                tls: guards
                    .tls
                    .clone()
                    .filter(|_| address.has_tls != Some(false)),
                serves,
                timeout: options.handshake_timeout,
                traffic: match serves {
                    // Scrapes are not the traffic of clients.
                    Serves::Metrics => Arc::default(),
                    _ => Arc::clone(&listener.traffic),
                },
            };
            if options.client_ca.is_some() && handshake.tls.is_none() && serves != Serves::Metrics {
                tracing::warn!(
                    "{address} has no TLS: it serves clients without a certificate, despite --client-ca"
                );
            }
            listener.incoming.push((socket.listen()?, handshake));
            listener.addresses.push((address, serves));
        }
        Ok(listener)
    }

    /// The addresses of some kinds, with the ports that the system chose.
    pub(crate) fn addresses(&self, is_wanted: impl Fn(Serves) -> bool) -> Vec<ListenAddress> {
        let wanted = self
            .addresses
            .iter()
            .filter(|(_, serves)| is_wanted(*serves));
        wanted.map(|(address, _)| address.clone()).collect()
    }

    /// Serves until `end` is ready, and returns its result. Before that `close` must end the streams;
    /// those that are open two seconds later are cut off.
    pub(crate) async fn serve(
        self,
        service: impl Served,
        health: &HealthReporter,
        end: impl Future<Output = Result<(), AnyError>>,
        close: impl FnOnce() -> Result<(), AnyError>,
    ) -> Result<(), AnyError> {
        let (stopped, stopping) = tokio::sync::oneshot::channel::<()>();
        let (serving, accepting) = self.start(service, async { drop(stopping.await) });
        tokio::pin!(serving);
        let end = tokio::select! {
            () = &mut serving => return Ok(()),
            never = accepting => match never {},
            end = end => end,
        };
        health
            .set_service_status("", ServingStatus::NotServing)
            .await;
        // Without a status the streams that watch it end, and do not delay the stop.
        health.clone().clear_service_status("").await;
        drop(stopped);
        let closed = close();
        drop(tokio::time::timeout(SHUTDOWN_GRACE, serving).await);
        end.and(closed)
    }

    /// Returns the work of serving connections, and that of accepting them. Once `stop` is ready or the first
    /// is dropped, connections close after their open requests.
    pub(crate) fn start(
        self,
        service: impl Served,
        stop: impl Future<Output = ()>,
    ) -> (impl Future<Output = ()>, impl Future<Output = Infallible>) {
        let (connections, accepting) = accept(self.incoming);
        let rules = self.rules;
        let gate = Gate { rules, service };
        let serving = async move {
            let stopping = watch::Sender::new(());
            let mut stop = pin!(stop);
            loop {
                let connection = tokio::select! {
                    () = &mut stop => break,
                    Ok(connection) = connections.recv_async() => connection,
                };
                tokio::spawn(serve_connection(
                    connection,
                    gate.clone(),
                    self.max_concurrent_streams,
                    stopping.subscribe(),
                ));
            }
            drop(connections);
            stopping.send_replace(());
            stopping.closed().await;
        };
        (serving, accepting)
    }
}

/// The connections that are ready to be served, and the work that accepts them.
fn accept(
    incoming: Vec<(Incoming, Handshake)>,
) -> (
    flume::Receiver<Connection>,
    impl Future<Output = Infallible>,
) {
    let (ready, connections) = flume::bounded(READY_CONNECTIONS);
    let accept = move |(incoming, handshake)| {
        let ready = ready.clone();
        Box::pin(connection::accept(incoming, handshake, ready))
    };
    let mut accepting: Vec<_> = incoming.into_iter().map(accept).collect();
    let accepting = poll_fn(move |cx| {
        for accepting in &mut accepting {
            let Poll::Pending = accepting.as_mut().poll(cx);
        }
        Poll::Pending
    });
    (connections, accepting)
}
