//! The services of a store, as the options describe them.

use std::sync::Arc;

use kvwatch_etcd::{Etcd, Identity};

use crate::auth::users::Logins;
use crate::config::{ListenAddress, ServerOptions};
use crate::net::connection::Serves;
use crate::net::listener::Listener;
use crate::store::Store;

/// The release of etcd that the server claims to be. kubeadm refuses one before 3.5.24.
pub(super) const VERSION: &str = "3.5.33";

/// The services for clients that connect to this listener.
pub(crate) fn of(
    options: &ServerOptions,
    logins: Logins,
    listener: &Listener,
    store: &Arc<Store>,
) -> Etcd<Store> {
    let mut identity = Identity::default();
    VERSION.clone_into(&mut identity.version);
    identity.cluster_id = store.cluster_id();
    identity.name.clone_from(&options.name);
    identity
        .client_urls
        .clone_from(&options.advertise_client_urls);
    if identity.client_urls.is_empty() {
        let addresses =
            listener.addresses(|serves| matches!(serves, Serves::Everything | Serves::Grpc));
        identity.client_urls = urls(&addresses, options.cert.is_some());
    }
    for address in listener.addresses(|serves| serves != Serves::Metrics) {
        let Some(socket) = address.socket_address() else {
            continue;
        };
        let asks_for_certificates = address.has_tls != Some(false) && options.client_ca.is_some();
        if !socket.ip().is_loopback() && logins.users.is_empty() && !asks_for_certificates {
            tracing::warn!(%address, "every client that can reach this address can read and write");
        }
    }
    let mut builder = Etcd::builder(store.hub(), Arc::clone(store))
        .identity(identity)
        .limits(options.limits())
        .progress_interval(options.progress_interval())
        .token_lifetime(options.login.auth_token_ttl)
        .password_cost(options.login.bcrypt_cost);
    if let Some(tokens) = logins.signed_tokens {
        builder = builder.signed_tokens(tokens);
    }
    for user in logins.users {
        builder = builder.user(user);
    }
    builder.build()
}

/// The URLs of these addresses. A unix socket is of use on this machine only, so it counts if there is no
/// other address.
fn urls(addresses: &[ListenAddress], has_certificate: bool) -> Vec<String> {
    let url = |address: &ListenAddress| {
        let has_tls = address.has_tls.unwrap_or(has_certificate);
        let scheme = if has_tls { "https" } else { "http" };
        Some(format!("{scheme}://{}", address.socket_address()?))
    };
    let urls: Vec<_> = addresses.iter().filter_map(url).collect();
    if urls.is_empty() {
        return addresses.iter().map(ToString::to_string).collect();
    }
    urls
}
