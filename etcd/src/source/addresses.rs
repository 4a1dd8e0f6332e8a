//! The endpoint of a member: how messages show it, and the addresses behind it.
//!
//! An *endpoint* is a URL from the user, and an *address* is an IP address and port that its host resolves to. For
//! example, `http://etcd:2379` may resolve to three addresses. The source starts an attempt for each, 250 ms apart, and
//! uses the first that responds.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::codegen::StdError;
use tonic::codegen::http::Uri;

/// After this time without a response, the next address is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

/// An endpoint for messages. `***` replaces everything but its scheme, host and port.
///
/// The endpoint may be an invalid URL. If the host cannot be told from a secret, it is hidden too.
pub(crate) fn without_secrets(endpoint: &str) -> String {
    let is_scheme = |text: &str| text.chars().all(char::is_alphabetic);
    let scheme = endpoint.split_once("://").filter(|it| is_scheme(it.0));
    let (scheme, rest) = endpoint.split_at(scheme.map_or(0, |it| it.0.len() + "://".len()));
    let (user, rest) = match rest.rsplit_once('@') {
        // In `root:p/ss@a` the host follows the `@`, but in `a?password=p@ss` a secret does. Both sides are hidden.
        Some((user, _)) if user.contains(['/', '?', '#']) => return format!("{scheme}***"),
        Some((_, rest)) => ("***@", rest),
        None => ("", rest),
    };
    let (address, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // In `[::1]`, the last colon belongs to the IPv6 address.
    let is_port = |text: &str| text.parse::<u16>().is_ok() || address.ends_with(']');
    match (address.rsplit_once(':'), tail) {
        // In `root:pass`, the text after the colon is no port, and may be a password.
        (Some((_, port)), _) if !is_port(port) => format!("{scheme}***"),
        (_, "" | "/") => format!("{scheme}{user}{address}{tail}"),
        // A path, query or fragment may hold a secret, so only its first character is shown.
        _ => format!("{scheme}{user}{address}{}***", &tail[..1]),
    }
}

/// The host of a URL, without the brackets around an IPv6 address.
pub(crate) fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Resolves the host of a URL within `limit`.
pub(crate) async fn resolve(url: &Uri, limit: Duration) -> io::Result<Vec<SocketAddr>> {
    let is_secure = url.scheme_str() == Some("https");
    let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let addresses = timeout(limit, lookup_host((host(url), port))).await??;
    Ok(addresses.collect())
}

/// Returns the first attempt that succeeds, or the last error.
///
/// Each attempt gets the whole `limit`, so that a dead address does not use up the time of the others.
pub(crate) async fn connect_to_any<T, F>(
    addresses: Vec<SocketAddr>,
    limit: Duration,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, StdError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, StdError>> + Send + 'static,
{
    let mut addresses = addresses.into_iter();
    let mut outcome = Err("the member's name has no address".into());
    // Dropping the set aborts the attempts that are still running.
    let mut attempts = JoinSet::new();
    loop {
        if let Some(address) = addresses.next() {
            let attempt = timeout(limit, attempt(address));
            attempts.spawn(async { attempt.await.or(Err("the member did not accept in time"))? });
        }
        match timeout(HEAD_START, attempts.join_next()).await {
            Ok(Some(attempt)) => outcome = attempt?,
            // Every address has failed.
            Ok(None) => return outcome,
            // The running attempts are slow. They continue while the next address is tried.
            Err(_) => {}
        }
        if outcome.is_ok() {
            return outcome;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_all_but_scheme_host_and_port() {
        for (endpoint, shown) in [
            ("http://[::1]/", "http://[::1]/"),
            ("a:2379", "a:2379"),
            ("https://root:p@ss@a:1", "https://***@a:1"),
            ("root:pass", "***"),
            ("root:p://ss@a", "***"),
            ("http://root:p/ss@a", "http://***"),
            ("http://a:1?password=p@ss", "http://***"),
            ("a:1?password=pass", "a:1?***"),
        ] {
            assert_eq!(without_secrets(endpoint), shown);
        }
    }
}
