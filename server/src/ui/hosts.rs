//! The names under which the page answers.
//!
//! A page elsewhere can point its own name to this machine, and would then read the store through the browser
//! of its visitor. The browser still sends that name, which is refused here. The port makes no difference:
//! it may be a forwarded one.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::config::{ListenAddress, Place, url_hosts};

/// The names of a server.
#[derive(Clone, Debug)]
pub(super) struct Hosts {
    /// In lowercase.
    names: Vec<String>,
    /// The address that the server listens on. An unspecified one stands for every address.
    ip: Option<IpAddr>,
}

impl Hosts {
    /// The names of a server that was told to listen on `address`, is bound to `bound`, and has these URLs.
    pub(super) fn new(address: &ListenAddress, bound: &ListenAddress, urls: &[String]) -> Self {
        let mut names: Vec<_> = url_hosts(urls).map(|host| host.to_lowercase()).collect();
        names.push("localhost".to_owned());
        if let Place::Named(name, _) = &address.place {
            names.push(name.to_lowercase());
        }
        let ip = bound.socket_address().map(|place| place.ip());
        Self { names, ip }
    }

    /// Whether only this machine can connect.
    pub(super) fn is_loopback(&self) -> bool {
        self.ip.is_some_and(|ip| ip.is_loopback())
    }

    /// Whether `host`, with or without a port, names this server.
    fn contain(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else {
            return false;
        };
        let host = authority.host().to_lowercase();
        let address = host.trim_start_matches('[').trim_end_matches(']');
        match (address.parse::<IpAddr>(), self.ip) {
            (Ok(ip), Some(own)) => {
                ip == own || own.is_unspecified() || ip.is_loopback() && own.is_loopback()
            }
            _ => self.names.contains(&host),
        }
    }
}

/// Refuses requests that name another host.
pub(super) async fn check_host(
    State(hosts): State<Hosts>,
    request: Request,
    next: Next,
) -> Response {
    let host = request.headers().get(header::HOST);
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or_default();
    // In HTTP/2, connections change the host before it can be read here.
    if request.version() <= Version::HTTP_11 && hosts.contain(host) {
        return next.run(request).await;
    }
    let remedy =
        "open the page under the address of --ui, or name this host in --advertise-client-urls";
    let reason = format!("this server is not called {host:?}: {remedy}\n");
    (StatusCode::MISDIRECTED_REQUEST, reason).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(address: &str, bound: &str, host: &str) -> bool {
        let urls = ["https://db.example:2379".to_owned()];
        let hosts = Hosts::new(&address.parse().unwrap(), &bound.parse().unwrap(), &urls);
        hosts.contain(host)
    }

    #[test]
    fn answers_under_its_own_names_only() {
        let (local, everywhere) = ("127.0.0.1:2381", "[::]:2381");
        for (bound, host, expected) in [
            (local, "127.0.0.1:2381", true),
            (local, "localhost:8080", true),
            (local, "LocalHost", true),
            (local, "[::1]:2381", true),
            (local, "DB.example", true),
            (local, "192.0.2.1:2381", false),
            (local, "other.example:2381", false),
            (local, "localhost.other.example", false),
            (local, "127.0.0.1.other.example", false),
            (local, "", false),
            (local, "a b", false),
            (everywhere, "192.0.2.1:2381", true),
            (everywhere, "other.example", false),
        ] {
            assert_eq!(answers(bound, bound, host), expected, "{bound} {host}");
        }
        assert!(answers(
            "node.example:2381",
            "192.0.2.1:2381",
            "node.example:2381"
        ));
    }
}
