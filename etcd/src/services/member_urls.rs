//! The URLs at which a client can reach the server.
//!
//! A server that listens on every address does not know which of them a client can use, but the
//! client does: it has just used one.

use std::net::{IpAddr, SocketAddr};

use tonic::Request;
use tonic::codegen::http::uri::Authority;
use tonic::codegen::http::{self, Uri};

/// The URI of a request, as its client sent it.
#[derive(Clone, Debug)]
struct ClientUri(Uri);

/// Keeps the URI of a MemberList request for the service: tonic drops it.
pub(super) fn keep_uri<B>(request: &mut http::Request<B>) {
    if request.uri().path() == "/etcdserverpb.Cluster/MemberList" {
        let uri = ClientUri(request.uri().clone());
        request.extensions_mut().insert(uri);
    }
}

/// The URLs of the server for the client that sent `request`: the configured ones, with the client's
/// own address of the server in place of `0.0.0.0` and `[::]`. If none are configured, the URL that the
/// client used.
pub(super) fn member_urls<T>(configured: &[String], request: &Request<T>) -> Vec<String> {
    let uri = request.extensions().get::<ClientUri>().map(|uri| &uri.0);
    urls(configured, uri, request.local_addr())
}

fn urls(configured: &[String], uri: Option<&Uri>, local: Option<SocketAddr>) -> Vec<String> {
    // Without a port it is no address: over a unix socket clients send `localhost`.
    let named = uri.and_then(Uri::authority).cloned();
    let named = named.filter(|authority| authority.port().is_some());
    let Some(used) = named.or_else(|| local.and_then(authority)) else {
        return configured.to_vec();
    };
    if configured.is_empty() {
        let scheme = uri.and_then(Uri::scheme_str).unwrap_or("http");
        return vec![format!("{scheme}://{}", address(&used, None))];
    }
    let for_client = |url: &String| reachable(url, &used, local).unwrap_or_else(|| url.clone());
    configured.iter().map(for_client).collect()
}

/// The URL with the address that the client used. `None` if it names an address of its own.
fn reachable(url: &str, used: &Authority, local: Option<SocketAddr>) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let host = url.host()?.trim_matches(['[', ']']);
    if url.scheme_str() == Some("unix") || !host.parse::<IpAddr>().ok()?.is_unspecified() {
        return None;
    }
    // The client's port may be one that is forwarded to the server's.
    let is_other_port = local.is_some_and(|local| url.port_u16() != Some(local.port()));
    let port = url.port_u16().filter(|_| is_other_port);
    Some(format!("{}://{}", url.scheme_str()?, address(used, port)))
}

/// Host and port, with another port if one is given.
fn address(used: &Authority, port: Option<u16>) -> String {
    let port = port.or_else(|| used.port_u16()).unwrap_or_default();
    format!("{}:{port}", used.host())
}

/// The server's end of a connection.
fn authority(local: SocketAddr) -> Option<Authority> {
    // A socket for IPv6 has IPv4 addresses in the form `::ffff:10.0.0.1`.
    let address = SocketAddr::new(local.ip().to_canonical(), local.port());
    address.to_string().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_addresses_that_they_can_reach() {
        let local = Some("10.0.0.7:2379");
        for (configured, uri, local, told) in [
            // Nothing is configured: the client's own URL, or else the connection's address.
            (
                "",
                Some("http://db.example:9379/a"),
                local,
                "http://db.example:9379",
            ),
            (
                "",
                Some("https://[::1]:9379/a"),
                local,
                "https://[::1]:9379",
            ),
            (
                "",
                Some("http://localhost/a"),
                local,
                "http://10.0.0.7:2379",
            ),
            (
                "",
                None,
                Some("[::ffff:10.0.0.7]:2379"),
                "http://10.0.0.7:2379",
            ),
            ("", Some("http://localhost/a"), None, ""),
            // What names an address is told as it is.
            (
                "http://a.example:1",
                Some("http://b:2/a"),
                local,
                "http://a.example:1",
            ),
            (
                "http://127.0.0.1:1",
                Some("http://b:2/a"),
                local,
                "http://127.0.0.1:1",
            ),
            // A URL of every address is of no use to a client elsewhere.
            (
                "http://0.0.0.0:2379",
                Some("http://b:9379/a"),
                local,
                "http://b:9379",
            ),
            ("https://[::]:2379", None, local, "https://10.0.0.7:2379"),
            (
                "https://0.0.0.0:2380",
                Some("http://b:9379/a"),
                local,
                "https://b:2380",
            ),
            ("unix://0.0.0.0:2379", None, local, "unix://0.0.0.0:2379"),
            ("http://0.0.0.0:2379", None, None, "http://0.0.0.0:2379"),
        ] {
            let configured: Vec<_> = configured
                .split_terminator(',')
                .map(str::to_owned)
                .collect();
            let uri = uri.map(|uri| uri.parse().unwrap());
            let local = local.map(|local| local.parse().unwrap());
            let urls = urls(&configured, uri.as_ref(), local).join(",");
            assert_eq!(urls, told, "{configured:?} {uri:?} {local:?}");
        }
    }
}
