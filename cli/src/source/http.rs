//! Another kvwatch server as a source.

use std::env;

use kvwatch::{Selector, SelectorPart};
use kvwatch_http::{ClientError, HttpSource};
use kvwatch_sqlite::{RowKey, table};

use super::origin::{Kind, Origin};
use super::start::Start;
use super::store::Follower;
use crate::args::Keys;
use crate::error::Error;
use crate::terminal::quote;

const HTTP: Kind = Kind {
    is_remote: true,
    waits_while_behind: false,
    why_removed: "the server does not have them, or the output was too slow",
    why_diverged: "the server has restarted, the grant does not reach back that far, or its source was restored or replaced",
    why_no_resume: None,
    explain: |error| error.downcast().map(|it| explain(&it)),
};

pub(super) async fn open(
    scheme: &str,
    rest: &str,
    keys: &Keys,
    start: &Start,
) -> Result<Origin, Error> {
    let tables = keys.tables.iter().map(|name| table(name));
    let url = format!("{scheme}://{rest}");
    let mut source = with_token(&url)
        .prev_value(start.wants_prev)
        .sync(start.wants_barrier);
    // Without a selector, the server sends all that it permits. It may refuse the empty prefix.
    if !keys.are_all() {
        let prefixes = keys.prefixes.iter().map(Selector::prefix);
        source = source.keys(Selector::any(tables.chain(prefixes)));
    }
    if let Some(age) = keys.stale_after {
        source = source.stale_after(age);
    }
    if let Some(position) = &start.after {
        source = source.resume([position.bookmark]);
    }
    let client = match source.connect().await {
        Err(
            error @ ClientError::Refused {
                status: 403,
                code: Some(_),
                ..
            },
        ) if !keys.are_all() => {
            let served = served_tables(&url).await.unwrap_or_default();
            return Err(format!("{error}{served}").into());
        }
        client => client.map_err(|error| explain(&error))?,
    };
    let mut opened = Origin::new(client.source(), &HTTP, Follower::Http { _client: client });
    opened.has_rows = !keys.tables.is_empty() && keys.prefixes.is_empty();
    Ok(opened)
}

fn with_token(url: &str) -> HttpSource {
    let source = HttpSource::to(url);
    match env::var("KVWATCH_TOKEN") {
        Ok(token) if !token.is_empty() => source.token(token.trim()),
        _ => source,
    }
}

/// A sentence with the tables that this client may read in full. A database ignores their case, and a server does not.
async fn served_tables(url: &str) -> Option<String> {
    let client = with_token(url).connect().await.ok()?;
    let flags = String::from_iter(client.keys().parts().filter_map(|part| {
        let SelectorPart::Prefix(prefix) = part else {
            return None;
        };
        let key = RowKey::parse(prefix).ok()?;
        let is_whole = client.keys().covers(&table(key.table()));
        is_whole.then(|| format!(" --table {}", quote(key.table())))
    }));
    (!flags.is_empty()).then(|| format!(". It serves{flags}"))
}

/// Only the server itself can refuse for good. A proxy's 404 or login page is an outage.
fn explain(error: &ClientError) -> Error {
    match error {
        ClientError::Refused {
            status: 401,
            code: Some(_),
            ..
        } => format!("{error} in KVWATCH_TOKEN").into(),
        ClientError::Refused {
            status: 400..429,
            code: Some(_),
            ..
        } => error.to_string().into(),
        // The server's own store refuses it, and may relent.
        ClientError::Refused { status: 200, .. } => Error::Refused(error.to_string()),
        ClientError::Tls { message, .. } if message.contains("UnknownIssuer") => {
            Error::Unavailable(format!(
                "{error}. For a private CA or a self-signed certificate, name it in SSL_CERT_FILE"
            ))
        }
        _ => Error::Unavailable(error.to_string()),
    }
}
