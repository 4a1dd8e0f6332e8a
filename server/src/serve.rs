//! Serving a [`Store`], or an etcd cluster, until the process is told to stop.

mod health;
mod proxy;
mod services;
mod upkeep;

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;

use kvwatch_etcd::{Etcd, gateway};
use tokio::task;
use tonic::service::Routes;
use tower_layer::Layer as _;

use self::health::report_health;
use crate::auth::users;
use crate::config::{ListenAddress, ServerOptions};
use crate::error::AnyError;
use crate::metrics::Metrics;
use crate::net::connection::Serves;
use crate::net::http::unknown_method::NameUnknownMethods;
use crate::net::http::{self, HttpOrGrpc, Rules, WithTls};
use crate::net::listener::{Guards, Listener};
use crate::net::sockets::{self, Socket};
use crate::net::tls::{Tls, own_certificate, remedy};
use crate::store::{Store, StoreOptions};
use crate::ui::{self, Ui};

impl ServerOptions {
    /// Serves until `stop` is ready. Calls `listening` with the addresses once clients can connect: after
    /// everything that the options name was found in order, and the store is open.
    ///
    /// On `stop` the store commits everything it accepted, and watch streams end after their last
    /// events. Streams that are still open after two seconds are cut off. If the store
    /// [fails](Store::failed), the same happens, and then the error is returned.
    ///
    /// # Errors
    /// If the store or a certificate cannot be read, etcd cannot be reached, an address cannot be listened
    /// on, or serving fails.
    pub async fn serve(
        mut self,
        listening: impl FnOnce(&[ListenAddress]),
        stop: impl Future<Output = ()>,
    ) -> Result<(), AnyError> {
        tokio::pin!(stop);
        own_certificate::complete(&mut self)?;
        let tls = Tls::configured(&self).map_err(|error| remedy::of_certificates(&self, error))?;
        let guards = Guards {
            tls: tls.map(Arc::new),
            rules: Arc::new(Rules::of(&self.http)?),
        };
        let sockets = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            bound = self.bind(guards.tls.is_some()) => bound?,
        };
        let Some(data) = self.data.clone() else {
            let proxy = proxy::options(&self)?;
            let listener = Listener::listen(&self, sockets, &guards)?;
            listening(&listener.addresses(|_| true));
            return proxy::serve(proxy, listener, stop).await;
        };
        let page = Ui::bind(&self, &guards).await?;
        let logins = users::logins(&self)?;
        let options = StoreOptions {
            history: self.history,
            verify: !self.skip_verify,
            accept_loss: self.accept_loss,
        };
        // A large store takes minutes. To leave it half opened is no worse than a crash.
        let opening = task::spawn_blocking(move || Store::open(&data, &options));
        let store = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            opened = opening => Arc::new(opened??),
        };
        let listener = Listener::listen(&self, sockets, &guards)?;
        let etcd = services::of(&self, logins, &listener, &store);
        let upkeep = upkeep::run(&self.upkeep, etcd.clone(), Arc::clone(&store));
        let upkeep = ui::beside(upkeep, page, &etcd, &store).await?;
        listening(&listener.addresses(|_| true));
        let quota = self.upkeep.quota_backend_bytes;
        serve_store(etcd, &store, quota, upkeep, listener, stop).await
    }

    /// Binds every address but that of the page.
    async fn bind(&self, has_certificate: bool) -> Result<Vec<(Socket, Serves)>, AnyError> {
        let (for_clients, for_http) = (self.addresses(), &self.http.listen_client_http_urls);
        check_tls(&[&for_clients[..], for_http].concat(), has_certificate)?;
        let for_metrics = self.http.plain_addresses();
        check_needs(&for_metrics, has_certificate)?;
        let of_clients = if for_http.is_empty() {
            Serves::Everything
        } else {
            Serves::Grpc
        };
        let mut bound = Vec::new();
        for (addresses, serves) in [
            (&for_clients, of_clients),
            (for_http, Serves::Http),
            (&for_metrics, Serves::Metrics),
        ] {
            let sockets = sockets::bind(addresses).await?;
            bound.extend(sockets.into_iter().map(|socket| (socket, serves)));
        }
        Ok(bound)
    }
}

/// An address with TLS needs a certificate.
fn check_needs(addresses: &[ListenAddress], has_certificate: bool) -> Result<(), AnyError> {
    let needs_one = |address: &&ListenAddress| address.has_tls == Some(true);
    if !has_certificate && let Some(address) = addresses.iter().find(needs_one) {
        let needed = format!(
            "{address} needs a certificate: name it with --cert, and its private key with --key"
        );
        return Err(needed.into());
    }
    Ok(())
}

/// An address with TLS needs a certificate, and the reverse.
fn check_tls(addresses: &[ListenAddress], has_certificate: bool) -> Result<(), AnyError> {
    check_needs(addresses, has_certificate)?;
    if has_certificate
        && addresses
            .iter()
            .all(|address| address.has_tls == Some(false))
    {
        return Err(
            "--cert has no effect, because no address has TLS: write https:// for one".into(),
        );
    }
    Ok(())
}

async fn serve_store(
    etcd: Etcd<Store>,
    store: &Arc<Store>,
    quota: u64,
    upkeep: impl Future<Output = Infallible>,
    listener: Listener,
    stop: impl Future<Output = ()>,
) -> Result<(), AnyError> {
    // The answer to clients that probe the server.
    let (health, health_service) = tonic_health::server::health_reporter();
    let routes = Routes::new(etcd.kv())
        .add_service(etcd.watch())
        .add_service(etcd.lease())
        .add_service(etcd.maintenance())
        .add_service(etcd.cluster())
        .add_service(etcd.auth())
        .add_service(etcd.lock())
        .add_service(etcd.election())
        .add_service(health_service);
    let bounds = etcd.layer();
    let version = services::VERSION;
    let traffic = Arc::clone(&listener.traffic);
    let hub = store.hub();
    let metrics = Metrics::new(move || hub.clone(), version.to_owned(), traffic);
    let metrics = Arc::new(metrics.with_store(Arc::clone(store), quota));
    let grpc = metrics.count(NameUnknownMethods(routes.prepare()));
    let text = move || metrics.text();
    let checked = WithTls(Arc::clone(store) as _, listener.tls.clone());
    let pages = http::pages(version, Arc::new(checked), text);
    let calls = gateway::routes(grpc.clone(), &bounds);
    let service = HttpOrGrpc {
        http: calls.merge(pages),
        grpc,
    };
    let end = async {
        tokio::select! {
            // Reads would still work, but only a new start can write again.
            () = report_health(&health, store) => {}
            never = upkeep => match never {},
            () = stop => {}
        }
        // Their keys can only be deleted while the store is open.
        etcd.cancel_waiters().await;
        Ok(())
    };
    let close = || {
        let failed = |reason| format!("the store failed, start the server again: {reason}").into();
        store.stop().map_err(failed)
    };
    listener
        .serve(bounds.layer(service), &health, end, close)
        .await
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::path::Path;

    use clap::Parser as _;

    use super::*;

    const FREE: &str = "127.0.0.1:0";

    fn options(folder: &Path, address: &str, more: &[&str]) -> ServerOptions {
        let data = folder.join("store");
        let data = ["--data", data.to_str().unwrap(), "--listen", address];
        ServerOptions::parse_from([&["kvwatch-server"], &data[..], more].concat())
    }

    #[tokio::test]
    async fn what_the_options_name_is_checked_before_a_store_is_created() {
        let folder = tempfile::tempdir().unwrap();
        let text = folder.path().join("text");
        std::fs::write(&text, "no certificate").unwrap();
        let text = text.to_str().unwrap();
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = taken.local_addr().unwrap().to_string();
        let cert = ["--cert", text, "--key", text];
        let empty = folder.path().join("empty");
        std::fs::write(&empty, "").unwrap();
        let no_cert = ["--cert", empty.to_str().unwrap(), "--key", text];
        for (address, more, said) in [
            (FREE, &["--user-file", text][..], "is not NAME:PASSWORD"),
            (FREE, &cert, "text has no certificate: it is not PEM"),
            (
                FREE,
                &no_cert,
                "empty has no certificate: the file is empty",
            ),
            (&taken, &[], "cannot listen on"),
        ] {
            let options = options(folder.path(), address, more);
            let served = options.serve(|_| panic!("it listens"), pending()).await;
            let refused = served.unwrap_err().to_string();
            assert!(refused.contains(said), "{refused}");
            assert!(!folder.path().join("store").exists(), "{said}");
        }
    }

    #[tokio::test]
    async fn a_stop_does_not_wait_for_a_store_that_opens() {
        let folder = tempfile::tempdir().unwrap();
        let options = options(folder.path(), FREE, &[]);
        let served = options.serve(|_| panic!("it listens"), ready(())).await;
        served.unwrap();
    }
}
