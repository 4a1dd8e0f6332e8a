//! The live page of `kvwatch-http` over the store, for `--ui`.
//!
//! ```text
//!   ui          Ui: its address, and the connections of browsers
//!     keys        the store as the page sees it
//!       guard       who may see which keys
//!     hosts       the names under which the page answers
//! ```

mod guard;
mod hosts;
mod keys;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use kvwatch_etcd::Etcd;
use kvwatch_http::page::{self, Labels};
use tonic::service::Routes;

use self::guard::Guard;
use self::hosts::{Hosts, check_host};
use self::keys::Shown;
use crate::config::{ListenAddress, Place, ServerOptions};
use crate::error::AnyError;
use crate::net::connection::Serves;
use crate::net::listener::{Guards, Listener};
use crate::net::sockets::{self, Socket};
use crate::store::Store;

/// The page, once its address is bound.
pub(crate) struct Ui {
    socket: Socket,
    options: ServerOptions,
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
        let has_tls = guards.tls.is_some() && address.has_tls != Some(false);
        check(address, has_tls)?;
        let bound = sockets::bind(std::slice::from_ref(address)).await;
        let mut bound = bound.map_err(|error| format!("--ui: {error}"))?;
        let socket = bound.pop().ok_or("--ui: the address was not bound")?;
        let asks_for_certificates = has_tls && options.client_ca.is_some();
        Ok(Some(Self {
            hosts: Hosts::new(address, &socket.address, &options.advertise_client_urls),
            options: options.clone(),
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
        let listener =
            Listener::listen(&self.options, vec![(self.socket, Serves::Ui)], &self.guards)?;
        let scheme = if self.has_tls { "https" } else { "http" };
        if let Some(place) = address.socket_address() {
            tracing::info!("the store's page is at {scheme}://{place}/");
        }
        let labels = Labels::default();
        let shared = labels.clone();
        guard
            .etcd
            .on_watch(move |watcher, client| shared.add(watcher, client));
        let store = Arc::clone(store);
        let (routes, monitor) = page::open(Shown { store, guard }, labels);
        let routes = routes.layer(from_fn_with_state(self.hosts, check_host));
        Ok(serve(listener, Routes::from(routes), monitor))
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

async fn serve(
    listener: Listener,
    routes: Routes,
    monitor: impl Future<Output = Infallible>,
) -> Infallible {
    let (serving, accepting) = listener.start(routes, pending());
    tokio::select! {
        never = accepting => match never {},
        never = monitor => match never {},
        // It serves while connections are accepted.
        _ended = serving => pending().await,
    }
}
