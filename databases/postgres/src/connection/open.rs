//! Choosing a server and a transport.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};

use super::config::{Binding, Config, Server, SslMode, Target};
use super::login::log_in;
use super::wire::{Connection, Socket};
use super::{certificate, tls};
use crate::error::Error;

const OLDEST_VERSION: u32 = 15;
/// The refusal by `pg_hba.conf`, which may accept the other transport.
const NOT_ADMITTED: &str = "28000";

/// Opens an ordinary connection to the first server that suits `target_session_attrs`.
pub(crate) async fn connect(config: &Config, timeout: Duration) -> Result<Connection, Error> {
    choose(config, timeout, None, addresses).await
}

/// As [`connect`], but skips the servers on which the SQL expression `condition` is not true.
pub(crate) async fn connect_if(
    config: &Config,
    timeout: Duration,
    condition: &str,
) -> Result<Connection, Error> {
    choose(config, timeout, Some(condition), addresses).await
}

/// Tries each address of each host in order, each with a timeout of its own.
async fn choose<F: Future<Output = Result<Vec<Server>, Error>>>(
    config: &Config,
    timeout: Duration,
    condition: Option<&str>,
    resolve: impl Fn(Server) -> F,
) -> Result<Connection, Error> {
    let mut failures = Vec::new();
    let mut second_best = None;
    for host in &config.servers {
        let resolved = in_time(config, host, resolve(host.clone())).await;
        let servers = resolved.unwrap_or_else(|error| {
            failures.push(error);
            Vec::new()
        });
        for server in &servers {
            let checked = async {
                let mut db = open(config, server, false, timeout).await?;
                if let Some(condition) = condition
                    && !holds(&mut db, condition).await?
                {
                    return Err(server.unsuitable("it cannot replace the current server"));
                }
                Ok((is_target(&mut db, config.target).await?, db))
            };
            match checked.await {
                Ok((true, db)) => return Ok(db),
                Ok((false, db)) if config.target == Target::PreferStandby => {
                    second_best.get_or_insert(db);
                }
                Ok(_) => {
                    failures.push(server.unsuitable(
                        "it does not match target_session_attrs: list a server that does",
                    ));
                }
                // Providers ban clients after a few failed logins, so one per host is enough.
                Err(error) if error.is_refusal() => {
                    failures.push(error);
                    break;
                }
                Err(error) => failures.push(error),
            }
        }
    }
    // A response says more than another server's absence.
    let failure = failures.into_iter().max_by_key(|error| match error {
        _ if error.is_refusal() => 3,
        Error::Server { .. } => 2,
        Error::Connection { .. } => 0,
        _ => 1,
    });
    second_best.ok_or_else(|| {
        failure.unwrap_or_else(|| Error::invalid("the host has no address: check its name"))
    })
}

/// Returns the server once for each of its addresses.
async fn addresses(server: Server) -> Result<Vec<Server>, Error> {
    if server.address.is_some() || server.socket().is_some() {
        return Ok(vec![server]);
    }
    // An IPv6 address has more colons.
    if server.host.matches(':').count() == 1 {
        return Err(Error::invalid(
            "host contains a port: write host=a,b and port=1,2 as separate parameters",
        ));
    }
    let found = lookup_host((&*server.host, server.port)).await;
    let found = found.map_err(|error| server.unreachable(error))?;
    let at = |address| Server {
        address: Some(address),
        ..server.clone()
    };
    Ok(found.map(at).collect())
}

async fn in_time<T>(
    config: &Config,
    server: &Server,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let done = tokio::time::timeout(config.connect_timeout, work).await;
    done.map_err(|_| server.unreachable(io::ErrorKind::TimedOut))?
}

/// Opens a replication connection to the address of an ordinary one.
pub(crate) async fn connect_replication(
    config: &Config,
    db: &Connection,
) -> Result<Connection, Error> {
    open(config, &db.server, true, db.timeout).await
}

async fn is_target(db: &mut Connection, target: Target) -> Result<bool, Error> {
    let condition = match target {
        Target::Any => return Ok(true),
        Target::ReadWrite => "NOT pg_catalog.current_setting('transaction_read_only')::bool",
        Target::ReadOnly => "pg_catalog.current_setting('transaction_read_only')::bool",
        Target::Primary => "NOT pg_catalog.pg_is_in_recovery()",
        Target::Standby | Target::PreferStandby => "pg_catalog.pg_is_in_recovery()",
    };
    holds(db, condition).await
}

async fn holds(db: &mut Connection, condition: &str) -> Result<bool, Error> {
    Ok(db.query_one(&format!("SELECT {condition}")).await? == ["t"])
}

async fn open(
    config: &Config,
    server: &Server,
    replicates: bool,
    timeout: Duration,
) -> Result<Connection, Error> {
    let opened = in_time(config, server, negotiate(config, server, replicates)).await;
    let mut db = opened.map_err(|error| tls::explain_login(server, error))?;
    if db.version < OLDEST_VERSION {
        return Err(server.unsuitable(format!(
            "it has version {}: upgrade to {OLDEST_VERSION} or later",
            db.version
        )));
    }
    db.timeout = timeout;
    Ok(db)
}

/// Logs in over the transport that `sslmode` prefers, and then over the other one if the mode allows both.
async fn negotiate(
    config: &Config,
    server: &Server,
    replicates: bool,
) -> Result<Connection, Error> {
    let prefers_tls = config.ssl >= SslMode::Prefer;
    let may_switch =
        matches!(config.ssl, SslMode::Allow | SslMode::Prefer) && server.socket().is_none();
    let first = match attempt(config, server, replicates, prefers_tls).await {
        // A server that offers TLS must not get the password without it, only because the handshake has failed.
        Err(error @ Error::Unsuitable { .. }) if may_switch && !prefers_tls => error,
        Err(error) if may_switch && error.code() == NOT_ADMITTED => error,
        done => return done,
    };
    let second = attempt(config, server, replicates, !prefers_tls).await;
    match (first, second) {
        // The server's code decides whether the source is refused or stale.
        (Error::Unsuitable { reason, .. }, Err(Error::Server { code, message })) => {
            let message = format!("{message}. Without TLS, {reason}");
            Err(Error::Server { code, message })
        }
        (first @ Error::Unsuitable { .. }, Err(Error::Unsuitable { .. }))
            if config.binding == Binding::Require =>
        {
            Err(first)
        }
        (first, Err(second)) if second.code() == NOT_ADMITTED => Err(first),
        (_, second) => second,
    }
}

async fn attempt(
    config: &Config,
    server: &Server,
    replicates: bool,
    asks_for_tls: bool,
) -> Result<Connection, Error> {
    let unreachable = |error: io::Error| server.unreachable(error);
    let mut end_point = None;
    let socket: Box<dyn Socket> = if let Some(path) = server.socket() {
        connect_unix(&path).await.map_err(unreachable)?
    } else {
        let mut socket = connect_tcp(server).await.map_err(unreachable)?;
        if asks_for_tls && offers_tls(&mut socket).await.map_err(unreachable)? {
            let socket = tls::handshake(config, server, socket).await?;
            let chain = socket.get_ref().1.peer_certificates();
            end_point = chain.and_then(|chain| certificate::end_point(chain.first()?));
            Box::new(socket)
        } else if config.ssl >= SslMode::Require {
            return Err(
                server.unsuitable("it offers no TLS: set ssl=on there, or use sslmode=prefer")
            );
        } else {
            Box::new(socket)
        }
    };
    let mut db = Connection::new(socket, server.clone());
    log_in(&mut db, config, replicates, end_point).await?;
    Ok(db)
}

async fn connect_tcp(server: &Server) -> io::Result<TcpStream> {
    let socket = match server.address {
        Some(address) => TcpStream::connect(address).await?,
        None => TcpStream::connect((&*server.host, server.port)).await?,
    };
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// Reads one byte only, so that nothing unencrypted can pass for part of the session.
async fn offers_tls(socket: &mut TcpStream) -> io::Result<bool> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    match socket.read_u8().await? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        _ => Err(io::Error::other(
            "the response is not PostgreSQL's: check the port",
        )),
    }
}

#[cfg(unix)]
async fn connect_unix(path: &Path) -> io::Result<Box<dyn Socket>> {
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

#[cfg(not(unix))]
async fn connect_unix(_: &Path) -> io::Result<Box<dyn Socket>> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn each_address_has_its_own_timeout() {
        let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let servers = silent.each_ref().map(|listener| {
            let address = listener.local_addr().unwrap();
            Server {
                host: "db.invalid".to_owned(),
                address: Some(address),
                port: address.port(),
            }
        });
        let mut config = Config::parse("postgres://app@db.invalid", |_| None).unwrap();
        config.connect_timeout = Duration::from_millis(50);
        let resolve = |_| std::future::ready(Ok(servers.to_vec()));
        let error = choose(&config, Duration::MAX, None, resolve).await.err();
        let expected = servers[1].unreachable(io::ErrorKind::TimedOut);
        assert_eq!(error.unwrap().to_string(), expected.to_string());
    }
}
