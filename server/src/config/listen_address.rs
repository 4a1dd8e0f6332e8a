//! Where a server listens, as people write it.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// An address that a server listens on: a host and a port, or the path of a unix socket.
///
/// | text | listens on |
/// | --- | --- |
/// | `127.0.0.1:2379`, `[::1]:2379` | this address |
/// | `localhost:2379` | the first address of this name, IPv4 before IPv6 |
/// | `:2379` | every address of the machine |
/// | `http://127.0.0.1:2379` | this address without TLS, even if the server has a certificate |
/// | `https://127.0.0.1:2379` | this address with TLS |
/// | `unix:///run/kvwatch.sock` | a unix socket without TLS |
///
/// Without a scheme, a TCP address has TLS if the server has a certificate. Letter case, spaces around the
/// text and a slash at its end make no difference.
///
/// ```
/// use kvwatch_server::ListenAddress;
///
/// let address: ListenAddress = " HTTP://127.0.0.1:2379/ ".parse()?;
/// assert_eq!(address.to_string(), "http://127.0.0.1:2379");
/// assert_eq!(address.socket_address(), Some(([127, 0, 0, 1], 2379).into()));
///
/// let refused = "localhost".parse::<ListenAddress>().unwrap_err();
/// assert_eq!(refused.to_string(), "it has no port: write localhost:2379");
/// # Ok::<(), kvwatch_server::InvalidAddress>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListenAddress {
    pub(crate) place: Place,
    /// `None`: with TLS if there is a certificate.
    pub(crate) has_tls: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Place {
    Tcp(SocketAddr),
    /// A name that the system resolves.
    Named(String, u16),
    /// Every address of the machine.
    Everywhere(u16),
    Unix(PathBuf),
}

/// Why a text is no [`ListenAddress`], and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAddress(String);

impl ListenAddress {
    /// The address and port, unless it is a name or a unix socket. The addresses that a running server
    /// reports have one, or are unix sockets.
    #[must_use]
    pub fn socket_address(&self) -> Option<SocketAddr> {
        match self.place {
            Place::Tcp(address) => Some(address),
            _ => None,
        }
    }

    fn unix(path: &str) -> Result<Self, InvalidAddress> {
        let path = path.trim_end_matches('/');
        if path.is_empty() {
            return Err(InvalidAddress(
                "it has no path: write unix:///run/kvwatch.sock".to_owned(),
            ));
        }
        Ok(Self {
            place: Place::Unix(Path::new(path).to_owned()),
            has_tls: Some(false),
        })
    }
}

impl From<SocketAddr> for ListenAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            place: Place::Tcp(address),
            has_tls: None,
        }
    }
}

impl FromStr for ListenAddress {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let has_tls = match &*scheme.to_ascii_lowercase() {
            "" if rest.starts_with('/') => return Self::unix(rest),
            "" => None,
            "http" => Some(false),
            "https" => Some(true),
            "unix" => return Self::unix(rest),
            _ => {
                let reason = format!("{scheme}:// is unknown: use http://, https:// or unix://");
                return Err(InvalidAddress(reason));
            }
        };
        let place = tcp(rest.trim_end_matches('/')).map_err(InvalidAddress)?;
        Ok(Self { place, has_tls })
    }
}

fn tcp(text: &str) -> Result<Place, String> {
    if let Ok(address) = text.parse() {
        return Ok(Place::Tcp(address));
    }
    if text.contains('/') {
        return Err("it has a path: write HOST:PORT only".to_owned());
    }
    let parts = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
    let Some((host, port)) = parts else {
        return Err(match text.parse::<u16>() {
            Ok(port) => {
                format!("it has no host: write 127.0.0.1:{port}, or :{port} for everywhere")
            }
            Err(_) => format!("it has no port: write {text}:2379"),
        });
    };
    let Ok(port) = port.parse() else {
        return Err(format!("its port is {port:?}: use a number up to 65535"));
    };
    match host {
        "" | "*" => Ok(Place::Everywhere(port)),
        _ if host.contains([':', '[', ']']) => {
            Err("write an IPv6 address in brackets, as in [::1]:2379".to_owned())
        }
        _ => Ok(Place::Named(host.to_owned(), port)),
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.has_tls {
            None => "",
            Some(false) => "http://",
            Some(true) => "https://",
        };
        match &self.place {
            Place::Tcp(address) => write!(f, "{scheme}{address}"),
            Place::Named(host, port) => write!(f, "{scheme}{host}:{port}"),
            Place::Everywhere(port) => write!(f, "{scheme}:{port}"),
            Place::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, address) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            (" 127.0.0.1:2379 ", "127.0.0.1:2379"),
            ("[::1]:2379", "[::1]:2379"),
            ("localhost:2379", "localhost:2379"),
            ("localhost:2379/", "localhost:2379"),
            (":2379", ":2379"),
            ("*:2379", ":2379"),
            ("http://:2379", "http://:2379"),
            ("HTTP://Db.Example:2379/", "http://Db.Example:2379"),
            ("https://[::]:2379", "https://[::]:2379"),
            ("unix:///run/kv.sock", "unix:///run/kv.sock"),
            ("UNIX:///run/kv.sock/", "unix:///run/kv.sock"),
            ("unix://kv.sock", "unix://kv.sock"),
            ("/run/kv.sock", "unix:///run/kv.sock"),
        ] {
            let parsed: ListenAddress = text.parse().unwrap();
            assert_eq!(parsed.to_string(), address, "{text}");
            assert_eq!(address.parse(), Ok(parsed), "{text}");
        }
    }

    #[test]
    fn refusals_say_what_to_write() {
        for (text, said) in [
            ("", "it has no port"),
            ("localhost", "write localhost:2379"),
            ("https://db.example", "write db.example:2379"),
            ("[::1]", "write [::1]:2379"),
            ("2379", "write 127.0.0.1:2379, or :2379"),
            ("::1:2379", "in brackets"),
            ("localhost:client", "\"client\""),
            ("localhost:65536", "up to 65535"),
            ("http://localhost:2379/v3", "it has a path"),
            ("tcp://localhost:2379", "tcp:// is unknown"),
            ("unix://", "it has no path"),
        ] {
            let refused = text.parse::<ListenAddress>().unwrap_err().to_string();
            assert!(refused.contains(said), "{text}: {refused}");
        }
    }
}
