//! The address of `--listen`.

use std::net::SocketAddr;

use tokio::net::{TcpListener, lookup_host};

use crate::error::Error;

/// Accepts `HOST:PORT`, a URL, `:PORT` for all interfaces, and `PORT` for loopback.
pub(crate) async fn resolve(typed: &str) -> Result<Vec<SocketAddr>, Error> {
    let full = typed
        .trim()
        .trim_start_matches("http://")
        .trim_end_matches('/');
    let full = match full.strip_prefix(':') {
        Some(port) => format!("0.0.0.0:{port}"),
        None if full.parse::<u16>().is_ok() => format!("127.0.0.1:{full}"),
        None => full.to_owned(),
    };
    let found = lookup_host(full.replace('*', "0.0.0.0")).await;
    let found = found.map_err(|error| {
        format!("--listen {typed}: {error}: write HOST:PORT, such as 127.0.0.1:8080")
    })?;
    Ok(found.collect())
}

pub(crate) async fn bind(
    typed: &str,
    addresses: &[SocketAddr],
) -> Result<(TcpListener, SocketAddr), Error> {
    let listener = TcpListener::bind(addresses).await;
    let bound =
        listener.and_then(|listener| listener.local_addr().map(|address| (listener, address)));
    bound.map_err(|error| {
        format!("--listen {typed}: {error}: choose another address or port").into()
    })
}
