//! The sockets of a server, bound while it starts.
//!
//! Clients are refused until the server [listens](Socket::listen). That another server listens there is
//! noticed when a socket is bound; that one has begun to since, when it listens.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use kvwatch_http::admission::BACKLOG;
use tokio::net::{TcpSocket, UnixSocket, lookup_host};

use super::connection::Incoming;
use super::socket_file::SocketFile;
use crate::config::{ListenAddress, Place};
use crate::error::AnyError;

/// A socket that is bound.
pub(crate) struct Socket {
    kind: Kind,
    /// With the port that the system chose.
    pub(crate) address: ListenAddress,
}

enum Kind {
    Tcp(TcpSocket),
    Unix(SocketFile, UnixSocket),
}

/// Binds these addresses, each of them once.
pub(crate) async fn bind(addresses: &[ListenAddress]) -> Result<Vec<Socket>, AnyError> {
    let mut sockets = Vec::new();
    for address in addresses {
        let socket = match &address.place {
            Place::Unix(path) => {
                let bound = SocketFile::bind(path).await;
                let (file, socket) = bound.map_err(|error| cannot_listen(address, &error))?;
                let address = address.clone();
                let kind = Kind::Unix(file, socket);
                Socket { kind, address }
            }
            Place::Everywhere(port) => {
                let everywhere = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
                let [both, ipv4] = everywhere.map(|ip| SocketAddr::new(ip, *port));
                let socket = tcp(both, address).or_else(|error| match error.kind() {
                    ErrorKind::AddrInUse | ErrorKind::PermissionDenied => Err(error),
                    // The machine has no IPv6.
                    _ => tcp(ipv4, address),
                });
                socket.map_err(|error| cannot_listen(address, &error))?
            }
            Place::Tcp(_) | Place::Named(..) => {
                let place = resolve(address).await?;
                let is_place = |socket: &Socket| socket.address.socket_address() == Some(place);
                if sockets.iter().any(is_place) {
                    continue;
                }
                tcp(place, address).map_err(|error| cannot_listen(address, &error))?
            }
        };
        sockets.push(socket);
    }
    Ok(sockets)
}

/// The address of a name. Programs that listen on a name use one address of it, and clients try IPv4 too.
async fn resolve(address: &ListenAddress) -> Result<SocketAddr, AnyError> {
    let Place::Named(host, port) = &address.place else {
        let address = address.socket_address();
        return address.ok_or_else(|| "a unix socket has no address".into());
    };
    let unknown = |reason: &dyn Display| -> AnyError {
        let remedy = "write an IP address, or :PORT for every address of this machine";
        format!("cannot listen on {address}: the name {host} has no address ({reason}): {remedy}")
            .into()
    };
    let found = lookup_host((&**host, *port)).await;
    let found = found.map_err(|error| unknown(&error))?;
    let first = found.min_by_key(SocketAddr::is_ipv6);
    first.ok_or_else(|| unknown(&"none was found"))
}

fn tcp(place: SocketAddr, address: &ListenAddress) -> io::Result<Socket> {
    let socket = match place {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Otherwise a server could not start again while the system remembers its old connections.
    socket.set_reuseaddr(true)?;
    socket.bind(place)?;
    let address = ListenAddress {
        place: Place::Tcp(socket.local_addr()?),
        has_tls: address.has_tls,
    };
    let kind = Kind::Tcp(socket);
    Ok(Socket { kind, address })
}

impl Socket {
    /// From now on clients can connect. They wait until they are accepted.
    pub(crate) fn listen(self) -> Result<Incoming, AnyError> {
        let backlog = BACKLOG.cast_unsigned();
        let listening = match self.kind {
            Kind::Tcp(socket) => socket.listen(backlog).map(Incoming::tcp),
            Kind::Unix(file, socket) => socket.listen(backlog).map(|listener| Incoming::Unix {
                _file: file,
                listener,
            }),
        };
        listening.map_err(|error| cannot_listen(&self.address, &error))
    }
}

fn cannot_listen(address: &ListenAddress, error: &io::Error) -> AnyError {
    let is_unix = matches!(address.place, Place::Unix(_));
    let remedy = match error.kind() {
        ErrorKind::AddrInUse if is_unix => "stop the server that uses it, or choose another path",
        ErrorKind::AddrInUse => {
            "another program uses the port, or another address of --listen covers it: stop the \
             program, or choose another port"
        }
        ErrorKind::PermissionDenied if is_unix => "choose a folder that this user may write",
        ErrorKind::PermissionDenied => "choose a port from 1024 on, or permit this user to use it",
        ErrorKind::AddrNotAvailable => {
            "this machine has no such address: choose one of its own, or 0.0.0.0 for all"
        }
        ErrorKind::NotFound => "its folder does not exist: create it, or choose another one",
        _ => return format!("cannot listen on {address}: {error}").into(),
    };
    format!("cannot listen on {address}: {error}: {remedy}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn bound(addresses: &[&str]) -> Result<Vec<String>, String> {
        let addresses: Vec<_> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        let sockets = bind(&addresses).await.map_err(|error| error.to_string())?;
        let texts = sockets.iter().map(|socket| socket.address.to_string());
        Ok(texts.collect())
    }

    #[tokio::test]
    async fn names_are_resolved_and_every_address_is_bound_once() {
        let free = bound(&["localhost:0", "https://127.0.0.1:0"])
            .await
            .unwrap();
        assert!(free[0].starts_with("127.0.0.1:"), "{free:?}");
        assert!(free[1].starts_with("https://127.0.0.1:"), "{free:?}");
        let name = free[0].replace("127.0.0.1", "localhost");
        assert_eq!(
            bound(&[&free[0], &name, &free[0]]).await.unwrap(),
            free[..1]
        );
    }

    #[tokio::test]
    async fn refusals_name_cause_and_remedy() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = taken.local_addr().unwrap().to_string();
        // No name has a part of 64 letters, so the system asks nobody.
        let unknown = format!("{}:0", "x".repeat(64));
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("none/socket");
        for (address, said) in [
            (&*taken, "another program uses the port"),
            (&unknown, "write an IP address"),
            // Reserved for documentation: no machine has it.
            ("192.0.2.1:0", "this machine has no such address"),
            (missing.to_str().unwrap(), "its folder does not exist"),
        ] {
            let refused = bound(&[address]).await.unwrap_err();
            assert!(refused.contains(said), "{refused}");
        }
    }
}
