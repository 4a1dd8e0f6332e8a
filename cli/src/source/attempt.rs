//! One attempt to open the store that the command line names.

use kvwatch_postgres::Safeguards;

use super::keyed::changed;
use super::origin::Origin;
use super::start::{Consumer, Start};
use super::{etcd, http, keyed, postgres, sqlite};
use crate::args::Keys;
use crate::args::typos;
use crate::error::Error;
use crate::rules::Spellings;

/// What lasts from one attempt to the next.
pub(super) struct Opener {
    pub(super) keys: Keys,
    pub(super) start: Start,
    /// Opening PostgreSQL again must not publish the columns that a lost list has hidden.
    pub(super) safeguards: Safeguards,
}

/// Opens the store, and reads its state if that is wanted. Only a read is repeated, and only after a `previous` origin.
pub(super) async fn attempt(opener: &Opener, previous: Option<&Origin>) -> Result<Origin, Error> {
    let Opener {
        keys,
        start,
        safeguards,
    } = opener;
    let transient: fn(&Error) -> bool = match (previous, start.consumer) {
        (None, _) => |_| false,
        (Some(_), Consumer::Once) => Error::is_lock,
        (Some(_), _) => Error::is_outage,
    };
    let origin = if !keys.are_derived() {
        connect(keys, start, safeguards, previous).await?
    } else {
        let mirror = Start {
            wants_barrier: start.wants_barrier,
            during_migration: start.during_migration,
            ..Start::MIRROR
        };
        let earlier = previous.and_then(|origin| origin.catalog.as_ref());
        let mut spellings = Spellings::new();
        loop {
            let base = connect(&keyed::whole_tables(keys), &mirror, safeguards, previous).await?;
            base.state(transient).await?.ok_or_else(changed)?;
            if let Some(derived) = keyed::derive(keys, base, earlier, &mut spellings).await? {
                break derived;
            }
        }
    };
    if start.wants_state {
        origin.state(transient).await?.ok_or_else(changed)?;
    }
    Ok(origin)
}

async fn connect(
    keys: &Keys,
    start: &Start,
    safeguards: &Safeguards,
    previous: Option<&Origin>,
) -> Result<Origin, Error> {
    // The flags have worked before, so the store has changed, and may change back. Only a kvwatch server refuses for good.
    let not_final = |error| match error {
        Error::Failed(reason) if previous.is_some() => Error::Refused(reason),
        other => other,
    };
    if let Some(connection) = crate::args::connection(&keys.source) {
        return postgres::open(connection, keys, start, safeguards.clone())
            .await
            .map_err(not_final);
    }
    let url = keys.source.to_str().map(str::trim).unwrap_or_default();
    let Some((scheme, rest)) = url.split_once("://") else {
        return sqlite::open(keys, start).map_err(not_final);
    };
    match &*scheme.to_ascii_lowercase() {
        "etcd" => etcd::open("http", rest, keys, start).await.map_err(not_final),
        "etcds" => etcd::open("https", rest, keys, start).await.map_err(not_final),
        scheme @ ("http" | "https") => http::open(scheme, rest, keys, start).await,
        _ if let Some(advice) = typos::path_advice(url) => Err(advice.into()),
        _ => Err(format!(
            "{scheme}:// is no kind of source: name the path of a SQLite file, postgres://HOST/DATABASE, etcd://HOST:PORT or http://HOST:PORT"
        )
        .into()),
    }
}
