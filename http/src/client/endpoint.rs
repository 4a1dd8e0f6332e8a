//! The server's address and credentials, and one HTTP request to it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::error::ClientError;
use super::response::EVENT_STREAM;
use crate::protocol::PATH;
use crate::protocol::query::Query;
use crate::trust::Verifier;

/// Longer queries travel in a body, because proxies limit URLs.
const MAX_QUERY_BYTES: usize = 2_000;

pub(super) type Token = Arc<dyn Fn() -> io::Result<String> + Send + Sync>;

pub(super) type WatchRequest = Request<Full<Bytes>>;

pub(super) struct Endpoint {
    host: String,
    port: u16,
    authority: String,
    /// The server's name in messages.
    label: String,
    path: String,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    token: Option<Token>,
}

impl Endpoint {
    pub(super) fn new(
        url: &str,
        ca: Option<&[u8]>,
        token: Option<Token>,
    ) -> Result<Self, ClientError> {
        // The messages leave the URL out, because it may contain a secret.
        let invalid = |rule: &str| ClientError::Url {
            message: rule.to_owned(),
        };
        let form = "it must look like http://host:8080 or https://host/path";
        // After a password with `/` or `#`, the login looks like a host and a port.
        let may_have_login = url.contains('@');
        let url: Uri = url.trim().parse().map_err(|_| invalid(form))?;
        let (authority, is_tls) = match (url.authority(), url.scheme_str()) {
            (Some(authority), Some("http")) => (authority, false),
            (Some(authority), Some("https")) => (authority, true),
            _ => return Err(invalid(form)),
        };
        if authority.as_str().contains('@') || url.query().is_some() {
            return Err(invalid(
                "it must have no user and no query; keys and tokens are options",
            ));
        }
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") if is_tls => 443,
            Some("") => 80,
            _ => authority
                .port_u16()
                .ok_or_else(|| invalid("its port must be a number up to 65535"))?,
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let tls = if is_tls {
            let name = ServerName::try_from(host.clone()).map_err(|_| invalid(form))?;
            let verifier = Verifier::new(ca).map_err(ClientError::tls)?;
            Some((verifier.into_config().into(), name))
        } else if ca.is_some() {
            return Err(invalid("it must start with https:// to use certificates"));
        } else {
            None
        };
        let base = url.path().trim_end_matches('/');
        Ok(Self {
            host,
            port,
            authority: authority.to_string(),
            label: match may_have_login {
                true => "the URL's host".to_owned(),
                false => authority.to_string(),
            },
            path: format!("{}{PATH}", base.strip_suffix(PATH).unwrap_or(base)),
            tls,
            token,
        })
    }

    fn unreachable(&self, error: &io::Error) -> ClientError {
        ClientError::unreachable(format_args!("{}: {error}", self.label))
    }

    pub(super) async fn resolve(&self) -> Result<Vec<SocketAddr>, ClientError> {
        let found = lookup_host((&*self.host, self.port)).await;
        Ok(found.map_err(|error| self.unreachable(&error))?.collect())
    }

    /// Sends a request on a connection of its own, which closes when the response is dropped.
    pub(super) async fn send(
        &self,
        address: SocketAddr,
        request: WatchRequest,
    ) -> Result<Response<Incoming>, ClientError> {
        let failed = |error| self.unreachable(&error);
        let socket = TcpStream::connect(address).await.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        let response = match &self.tls {
            None => exchange(socket, request).await,
            Some((connector, name)) => match connector.connect(name.clone(), socket).await {
                Ok(socket) => exchange(socket, request).await,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(ClientError::tls(error));
                }
                Err(error) => return Err(failed(error)),
            },
        };
        response.map_err(|error| match error.is_parse() {
            true => ClientError::not_kvwatch(error),
            false => failed(io::Error::other(error)),
        })
    }

    pub(super) async fn request(&self, query: &Query) -> Result<WatchRequest, ClientError> {
        let query = query.to_string();
        let (mut request, body) = if query.len() <= MAX_QUERY_BYTES {
            (Request::get(format!("{}?{query}", self.path)), Bytes::new())
        } else {
            let form = "application/x-www-form-urlencoded";
            (
                Request::post(&self.path).header(CONTENT_TYPE, form),
                query.into(),
            )
        };
        if let Some(token) = &self.token {
            let header = bearer(Arc::clone(token)).await;
            let header = header.map_err(|error| ClientError::Token {
                message: error.to_string(),
            })?;
            request = request.header(AUTHORIZATION, header);
        }
        let request = request.header(HOST, &self.authority);
        let request = request.header(ACCEPT, EVENT_STREAM).body(Full::new(body));
        request.map_err(|error| ClientError::Url {
            message: error.to_string(),
        })
    }
}

async fn bearer(token: Token) -> io::Result<HeaderValue> {
    let token = tokio::task::spawn_blocking(move || token()).await??;
    let token = token.trim_start_matches('\u{feff}').trim();
    let header = HeaderValue::try_from(format!("Bearer {token}"));
    let mut header =
        header.map_err(|_| io::Error::other("it must be one line of printable text"))?;
    header.set_sensitive(true);
    Ok(header)
}

async fn exchange(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: WatchRequest,
) -> hyper::Result<Response<Incoming>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
    tokio::spawn(connection);
    sender.send_request(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_urls_as_people_type_them() {
        for (url, host, port, path) in [
            (" HTTP://a.test\n", "a.test", 80, "/v1/watch"),
            ("http://[::1]:8080/live/", "::1", 8080, "/live/v1/watch"),
            (
                "http://a.test/live/v1/watch",
                "a.test",
                80,
                "/live/v1/watch",
            ),
        ] {
            let endpoint = Endpoint::new(url, None, None).unwrap();
            assert_eq!(
                (&*endpoint.host, endpoint.port, &*endpoint.path),
                (host, port, path)
            );
        }
    }

    #[test]
    fn hides_a_login_that_looks_like_a_host() {
        let endpoint = Endpoint::new("http://ada:1234/5@a.test", None, None).unwrap();
        let error = endpoint.unreachable(&io::ErrorKind::NotFound.into());
        assert!(!error.to_string().contains("1234"), "{error}");
    }

    #[test]
    fn refuses_urls_without_repeating_them() {
        let urls = ["", "a.test:80", "ws://a.test", "http://a.test:65536"];
        let with_secrets = ["http://u:secret@a.test", "http://a.test/?token=secret"];
        for url in urls.into_iter().chain(with_secrets) {
            let error = Endpoint::new(url, None, None).err().expect(url);
            assert!(matches!(error, ClientError::Url { .. }), "{url}");
            assert!(!error.to_string().contains("secret"));
        }
    }
}
