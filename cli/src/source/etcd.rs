//! An etcd cluster as a source, with the credentials that `etcdctl` takes from the environment.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use kvwatch::Selector;
use kvwatch::source::Source;
use kvwatch_etcd::source::{ConnectError, Cursor, EtcdSource};
use kvwatch_http::text_file;
use kvwatch_http::trust::Verifier;
use tonic::transport::{ClientTlsConfig, Identity};

use super::origin::{Kind, Origin};
use super::start::{Position, Start};
use super::store::Follower;
use crate::args::Keys;
use crate::error::Error;

const PORT: u16 = 2379;

/// How long the first watch may take to open.
const TIMEOUT: Duration = Duration::from_secs(15);

const ETCD: Kind = Kind {
    is_remote: true,
    waits_while_behind: true,
    why_removed: "etcd has compacted them, or the output was too slow",
    why_diverged: "etcd has compacted them, or was restored or replaced",
    why_no_resume: None,
    explain: |_| None,
};

pub(super) async fn open(
    scheme: &str,
    members: &str,
    keys: &Keys,
    start: &Start,
) -> Result<Origin, Error> {
    if !keys.tables.is_empty() {
        return Err("etcd has no tables: choose keys with --prefix".into());
    }
    let mut source = EtcdSource::to(endpoints(scheme, members)?).prev_value(start.wants_prev);
    // A source has one range.
    source = source.prefix(common_prefix(&keys.prefixes).to_vec());
    if let Some((name, password)) = user() {
        source = source.user(name, password);
    }
    if let Some(age) = keys.stale_after {
        source = source.stale_after(age);
    }
    if scheme == "https" {
        read_tls().map_err(|error| error.to_string())?;
        source = source.tls_with(|endpoint| {
            let (config, verifier) = read_tls()?;
            endpoint
                .tls_config_with_verifier(config, Arc::new(verifier))
                .map_err(io::Error::other)
        });
    }
    if let Some(Position {
        bookmark,
        proof: Some(proof),
    }) = &start.after
    {
        let foreign = "--position: this is no position of kvwatch: name a new file";
        let cursor = Cursor::from_bytes(proof).map_err(|_| foreign)?;
        source = source.resume(cursor, [*bookmark]);
    }
    let (_, handle, driver) = source
        .connect()
        .await
        .map_err(|error| explain(error, scheme))?;
    let mut opened = Origin::new(handle.source(), &ETCD, Follower::Detached);
    tokio::spawn(driver.run());
    wait_for_watch(&opened.source).await?;
    opened.selector = match keys.are_named() {
        true => Selector::any(keys.prefixes.iter().map(Selector::prefix)),
        false => Selector::all(),
    };
    Ok(opened)
}

/// Converts `a:2379,b` to URLs. Each member may repeat the scheme.
fn endpoints(scheme: &str, members: &str) -> Result<Vec<String>, Error> {
    if members.contains('@') {
        return Err(
            "other users can read the command line: set ETCDCTL_USER=NAME:PASSWORD instead".into(),
        );
    }
    let endpoint = |member: &str| {
        let (own, member) = member.split_once("://").unwrap_or(("", member));
        if scheme == "http" && matches!(&*own.trim().to_ascii_lowercase(), "https" | "etcds") {
            return Err("etcd:// has no TLS, but a member asks for it: start with etcds://".into());
        }
        let member = member.trim().trim_end_matches('/');
        if member.is_empty() || member.contains('/') {
            return Err("write etcd://HOST:PORT, and choose keys with --prefix".into());
        }
        Ok(match member.contains(':') && !member.ends_with(']') {
            true => format!("{scheme}://{member}"),
            false => format!("{scheme}://{member}:{PORT}"),
        })
    };
    // Errors name the members, and a query may have a password.
    let members = members.split(['?', '#']).next().unwrap_or_default();
    members.split(',').map(endpoint).collect()
}

fn common_prefix(prefixes: &[String]) -> &[u8] {
    let common = prefixes.iter().map(String::as_bytes).reduce(|one, other| {
        let equal = one.iter().zip(other).take_while(|(a, b)| a == b);
        &one[..equal.count()]
    });
    common.unwrap_or_default()
}

/// Reads a variable. As for `etcdctl`, an empty one is not set.
fn setting(variable: &str) -> Option<OsString> {
    env::var_os(variable).filter(|it| !it.is_empty())
}

fn user() -> Option<(String, String)> {
    let text = |variable| setting(variable)?.into_string().ok();
    let user = text("ETCDCTL_USER")?;
    if let Some(password) = text("ETCDCTL_PASSWORD") {
        return Some((user, password));
    }
    let (name, password) = user.split_once(':').unwrap_or((&user, ""));
    Some((name.to_owned(), password.to_owned()))
}

fn read_tls() -> io::Result<(ClientTlsConfig, Verifier)> {
    let read = |variable: &str| {
        let unset =
            || io::Error::other(format!("etcds:// needs a PEM file: name it in {variable}"));
        let path = setting(variable).ok_or_else(unset)?;
        let unreadable =
            |error| io::Error::other(format!("{variable}: {}: {error}", path.display()));
        let bytes = fs::read(&path).map_err(unreadable)?;
        io::Result::Ok(text_file::decode_lossy(&bytes).into_bytes())
    };
    let authorities = setting("ETCDCTL_CACERT")
        .map(|_| read("ETCDCTL_CACERT"))
        .transpose()?;
    let variable = if authorities.is_some() {
        "ETCDCTL_CACERT: "
    } else {
        ""
    };
    let verifier = Verifier::new(authorities.as_deref());
    let verifier = verifier.map_err(|reason| io::Error::other(format!("{variable}{reason}")))?;
    let mut config = ClientTlsConfig::new();
    if setting("ETCDCTL_CERT").is_some() {
        config = config.identity(Identity::from_pem(
            read("ETCDCTL_CERT")?,
            read("ETCDCTL_KEY")?,
        ));
    }
    Ok((config, verifier))
}

/// Waits until the source has a cursor, without which no position can be stored.
async fn wait_for_watch(source: &Source) -> Result<(), Error> {
    let mut status = source.status();
    let opened = async {
        while source.proof().is_none() {
            status = source.status_after_async(&status).await;
        }
    };
    let late = tokio::time::timeout(TIMEOUT, opened).await;
    late.map_err(|_| Error::Unavailable(format!("etcd opens no watch, and is {status}")))
}

fn explain(error: ConnectError, scheme: &str) -> Error {
    let tls = match scheme {
        "https" => "and the certificates in ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY",
        _ => "and write etcds:// for TLS",
    };
    match error {
        ConnectError::InvalidEndpoint { endpoint } => {
            format!("{endpoint:?} is no member of a cluster: write etcd://HOST:PORT").into()
        }
        _ if error.is_away() => Error::Unavailable(format!(
            "{error}: check the address and that etcd runs, {tls}"
        )),
        // Rights come back, for example while a role is replaced.
        ConnectError::Failed { .. } => Error::Refused(format!(
            "{error}: set ETCDCTL_USER=NAME:PASSWORD, and a --prefix that this user may read"
        )),
        _ => error.to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_members_as_people_write_them() {
        let found = endpoints("http", "a, b:1/,etcd://[::1]").unwrap();
        assert_eq!(found, ["http://a:2379", "http://b:1", "http://[::1]:2379"]);
        for wrong in ["", "a,", "a/app", "root:secret@a", "a, HTTPS://b"] {
            assert!(endpoints("http", wrong).is_err(), "{wrong}");
        }
    }
}
