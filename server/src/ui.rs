//! A page that shows a store to people, for `--ui`.
//!
//! ```text
//!   ui          Ui: its address, and the connections of browsers
//!     routes      the files of the page, and the stream of events
//!       guard       who may see which keys
//!       feed        the keys of a prefix, and then their changes, for one browser
//!         state       reads the keys, page by page
//!         rows        keys and values as the page takes them
//!       monitor     counts writes and watches, once for all browsers
//!     hosts       the names under which the page answers
//! ```

mod feed;
mod guard;
mod hosts;
mod monitor;
mod routes;
mod rows;
mod state;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use kvwatch_etcd::Etcd;
use tokio::sync::{Semaphore, watch};
use tonic::service::Routes;

use self::guard::Guard;
use self::hosts::Hosts;
use self::monitor::Monitor;
use self::routes::Shared;
use crate::config::{Args, ListenAddress, Place, ServerOptions};
use crate::error::AnyError;
use crate::net::connection::Serves;
use crate::net::listener::{Guards, Listener};
use crate::net::sockets::{self, Socket};
use crate::store::Store;

/// The most pages that are open at a time. Each takes some memory.
const PAGES: usize = 100;

/// The page, once its address is bound.
pub(crate) struct Ui {
    socket: Socket,
    args: Args,
    guards: Guards,
    has_tls: bool,
    hosts: Hosts,
    /// Whether clients need a certificate.
    asks_for_certificates: bool,
}

impl Ui {
    /// Binds the address of the page. `None` if the options name none.
    ///
    /// # Errors
    /// If the address is no place for a page, is taken, or needs a certificate that is not there.
    pub(crate) async fn bind(
        options: &ServerOptions,
        guards: &Guards,
    ) -> Result<Option<Self>, AnyError> {
        let Some(address) = &options.ui.ui else {
            return Ok(None);
        };
        let args = &options.args;
        let has_tls = guards.tls.is_some() && address.has_tls != Some(false);
        check(address, has_tls)?;
        let bound = sockets::bind(std::slice::from_ref(address)).await;
        let mut bound = bound.map_err(|error| format!("--ui: {error}"))?;
        let socket = bound.pop().ok_or("--ui: the address was not bound")?;
        let asks_for_certificates = has_tls && args.client_ca.is_some();
        Ok(Some(Self {
            hosts: Hosts::new(address, &socket.address, &args.advertise_client_urls),
            args: args.clone(),
            guards: guards.clone(),
            has_tls,
            socket,
            asks_for_certificates,
        }))
    }

    /// Lets browsers connect. The page is served while the returned future runs. Once it is dropped, no
    /// browser can connect, and streams end with the store.
    ///
    /// # Errors
    /// If other machines could read the store without a login or a certificate.
    pub(crate) async fn open(
        self,
        etcd: Etcd<Store>,
        store: &Arc<Store>,
    ) -> Result<impl Future<Output = Infallible> + use<>, AnyError> {
        let address = self.socket.address.clone();
        let is_public = !self.hosts.is_loopback() && !self.asks_for_certificates;
        let guard = Guard { etcd, is_public };
        guard.check_address(&address).await?;
        let listener = Listener::listen(&self.args, vec![(self.socket, Serves::Ui)], &self.guards)?;
        let scheme = if self.has_tls { "https" } else { "http" };
        if let Some(place) = address.socket_address() {
            tracing::info!("the store's page is at {scheme}://{place}/");
        }
        let (open, closed) = watch::channel(());
        let shared = Arc::new(Shared {
            guard,
            store: Arc::clone(store),
            monitor: Monitor::new(store.hub()),
            pages: Arc::new(Semaphore::new(PAGES)),
            closed,
        });
        Ok(serve(listener, self.hosts, shared, open))
    }
}

/// Serves a page while `upkeep` runs, if there is one.
///
/// # Errors
/// As [`Ui::open`].
pub(crate) async fn beside<U: Future<Output = Infallible>>(
    upkeep: U,
    page: Option<Ui>,
    etcd: &Etcd<Store>,
    store: &Arc<Store>,
) -> Result<impl Future<Output = Infallible> + use<U>, AnyError> {
    let serving = match page {
        Some(page) => Some(page.open(etcd.clone(), store).await?),
        None => None,
    };
    Ok(async {
        let Some(serving) = serving else {
            return upkeep.await;
        };
        tokio::select! {
            never = upkeep => never,
            never = serving => never,
        }
    })
}

/// Checks what an address can be told before it is bound.
fn check(address: &ListenAddress, has_tls: bool) -> Result<(), AnyError> {
    if let Place::Unix(_) = address.place {
        return Err(format!("--ui {address}: browsers cannot open it: write HOST:PORT").into());
    }
    if address.has_tls == Some(true) && !has_tls {
        let remedy = "name it with --cert, and its private key with --key";
        return Err(format!("--ui {address} needs a certificate: {remedy}").into());
    }
    Ok(())
}

/// `_open` is dropped with the future, and closes the page.
async fn serve(
    listener: Listener,
    hosts: Hosts,
    shared: Arc<Shared>,
    _open: watch::Sender<()>,
) -> Infallible {
    // A browser that does not read keeps its connection, but not the store.
    let routes = routes::of(Arc::downgrade(&shared), hosts);
    let (serving, accepting) = listener.start(Routes::from(routes), pending());
    tokio::select! {
        never = accepting => match never {},
        never = shared.monitor.run() => match never {},
        // It serves while connections are accepted.
        _ended = serving => pending().await,
    }
}
