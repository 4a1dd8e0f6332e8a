//! Protection from web pages: the `Origin` and the `Host` of a request.
//!
//! A page can make its visitor's browser POST to any address, and can point its own name at that address. The
//! browser then sends the page's origin, and the page's name as the host.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderValue, Request, StatusCode, Uri, Version, header};

use super::refusal::Refusal;
use crate::config::HttpOptions;
use crate::net::connection::{Entrance, Serves};

/// The origins and hosts that requests may name, in lowercase. `None` allows all.
#[derive(Debug)]
pub(crate) struct Access {
    origins: Option<Vec<String>>,
    hosts: Option<Vec<String>>,
}

impl Access {
    /// # Errors
    /// If `--cors` names something that is no origin.
    pub(crate) fn of(options: &HttpOptions) -> Result<Self, String> {
        let origins = listed(&options.cors);
        let origins = origins.map(|origins| origins.iter().map(|text| origin(text)).collect());
        let hosts = listed(&options.host_whitelist).filter(|hosts| !hosts.is_empty());
        Ok(Self {
            origins: origins.transpose()?,
            hosts: hosts.map(|hosts| hosts.iter().map(|host| host_name(host)).collect()),
        })
    }

    /// Returns the origin of a request from another page that `--cors` allows.
    pub(super) fn check_origin<B>(
        &self,
        request: &Request<B>,
        serves: Serves,
    ) -> Result<Option<HeaderValue>, Refusal> {
        let Some(value) = request.headers().get(header::ORIGIN) else {
            return Ok(None);
        };
        let origin = String::from_utf8_lossy(value.as_bytes()).to_lowercase();
        if self
            .origins
            .as_ref()
            .is_none_or(|all| all.contains(&origin))
        {
            // No other page may read the store's page, for which the browser keeps a login.
            return Ok((serves != Serves::Ui).then(|| value.clone()));
        }
        if is_own(&origin, request, serves) {
            return Ok(None);
        }
        let reason =
            format!("pages of {origin:?} may not send requests: name the origin in --cors");
        Err(Refusal::new(StatusCode::FORBIDDEN, reason))
    }

    /// Refuses a request without TLS whose host is not in `--host-whitelist`. With TLS, the certificate proves
    /// the name.
    pub(super) fn check_host<B>(
        &self,
        request: &Request<B>,
        entrance: Entrance,
    ) -> Result<(), Refusal> {
        let Some(hosts) = self.hosts.as_ref().filter(|_| !entrance.has_tls) else {
            return Ok(());
        };
        // etcd's list does not cover these addresses, and probes reach them by IP address.
        let allows_addresses = matches!(entrance.serves, Serves::Metrics | Serves::Ui);
        let reason = match host(request).map(host_name) {
            Some(name) if hosts.contains(&name) || allows_addresses && is_fixed(&name) => {
                return Ok(());
            }
            Some(name) => format!(
                "this server is not called {name:?}: add it to --host-whitelist, or use TLS"
            ),
            None => "--host-whitelist needs the host of a request: use HTTP/1.1, or TLS".to_owned(),
        };
        Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, reason))
    }
}

/// The entries of a flag in lowercase. `None` if one is `*`.
fn listed(entries: &[String]) -> Option<Vec<String>> {
    let entries = entries.iter().map(|entry| entry.trim().to_lowercase());
    let entries: Vec<_> = entries.filter(|entry| !entry.is_empty()).collect();
    entries.iter().all(|entry| entry != "*").then_some(entries)
}

/// An origin as browsers send it: without a path, and without the default port.
fn origin(text: &str) -> Result<String, String> {
    let uri = text.parse::<Uri>().unwrap_or_default();
    let (Some(scheme), Some(host)) = (uri.scheme_str(), uri.host()) else {
        return Err(format!(
            "--cors names {text:?}: write an origin, such as https://app.example, or *"
        ));
    };
    Ok(match (scheme, uri.port_u16()) {
        ("http", Some(80)) | ("https", Some(443)) | (_, None) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

/// Whether a request comes from a page of the address that it goes to.
fn is_own<B>(origin: &str, request: &Request<B>, serves: Serves) -> bool {
    let of_origin = origin.split_once("://").map_or(origin, |(_, host)| host);
    let is_same = host(request).is_some_and(|host| host.eq_ignore_ascii_case(of_origin));
    if serves != Serves::Ui {
        return is_same && is_fixed(&host_name(of_origin));
    }
    // The page checks its names itself. A reverse proxy in front of it may replace the host.
    let site = request.headers().get("sec-fetch-site");
    is_same || site.is_some_and(|site| site == "same-origin")
}

/// The host with its port. `None` in HTTP/2, where the connection has overwritten it.
fn host<B>(request: &Request<B>) -> Option<&str> {
    let host = request.headers().get(header::HOST)?.to_str().ok();
    host.filter(|_| request.version() <= Version::HTTP_11)
}

/// A host in lowercase, without its port and brackets.
fn host_name(host: &str) -> String {
    let authority = host.parse::<Authority>();
    let name = authority.as_ref().map_or(host, Authority::host);
    name.trim_matches(['[', ']']).to_lowercase()
}

/// Whether no stranger's DNS decides where this host is.
fn is_fixed(name: &str) -> bool {
    name == "localhost" || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_origins_and_hosts_as_typed() {
        let options = HttpOptions {
            cors: [" HTTPS://App.example:443/", "http://[::1]:8080", ""]
                .map(String::from)
                .into(),
            host_whitelist: [" DB.example:2379", "::1", "[::2]"]
                .map(String::from)
                .into(),
            ..HttpOptions::default()
        };
        let Access { origins, hosts } = Access::of(&options).unwrap();
        assert_eq!(
            origins.unwrap(),
            ["https://app.example", "http://[::1]:8080"]
        );
        assert_eq!(hosts.unwrap(), ["db.example", "::1", "::2"]);
        assert!(
            origin("app.example")
                .unwrap_err()
                .contains("https://app.example")
        );
    }
}
