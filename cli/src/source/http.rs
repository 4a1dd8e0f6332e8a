//! Another kvwatch server as a source.

use std::env;

use kvwatch::Selector;
use kvwatch::mirror::{SnapshotReader, read_async};
use kvwatch_http::{Client, ClientError, HttpSource};
use kvwatch_sqlite::table;
use tokio::sync::watch;

use super::{Driver, Source, Start};
use crate::args::Keys;
use crate::error::Error;

pub(super) struct Upstream {
    pub(super) client: Client,
    /// The refusal of a state, until one arrives. The stream of changes may outlast it, and a mirror would retry for ever.
    refusal: watch::Sender<Option<ClientError>>,
}

impl Upstream {
    pub(super) fn reader(&self) -> impl SnapshotReader<Error = ClientError> + Send + use<> {
        let (reader, refusal) = (self.client.reader(), self.refusal.clone());
        read_async(move |request| {
            let (mut reader, refusal) = (reader.clone(), refusal.clone());
            async move {
                let state = reader.read(request).await;
                match &state {
                    Ok(_) => drop(refusal.send_replace(None)),
                    Err(error) if is_forbidden(error) => {
                        refusal.send_replace(Some(error.clone()));
                    }
                    Err(_) => {}
                }
                state
            }
        })
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refusal.borrow().is_some() || self.client.error().is_some_and(|it| is_forbidden(&it))
    }

    pub(super) fn state_refusal(&self) -> Option<Error> {
        self.refusal.borrow().as_ref().map(explain)
    }
}

pub(super) async fn open(
    scheme: &str,
    rest: &str,
    keys: &Keys,
    start: Start,
) -> Result<Source, Error> {
    let tables = keys.tables.iter().map(|name| table(name));
    let mut source = HttpSource::to(format!("{scheme}://{rest}"));
    // Without a selector, the server sends all that it permits. It may refuse the empty prefix.
    if !keys.are_all() {
        let prefixes = keys.prefixes.iter().map(Selector::prefix);
        source = source.keys(Selector::any(tables.chain(prefixes)));
    }
    if let Some(token) = env::var("KVWATCH_TOKEN").ok().filter(|it| !it.is_empty()) {
        source = source.token(token.trim());
    }
    if let Some(position) = start.after {
        source = source.resume([position.bookmark]);
    }
    let client = source.connect().await.map_err(|error| explain(&error))?;
    Ok(Source {
        hub: client.hub(),
        selector: client.keys().clone(),
        has_rows: !keys.tables.is_empty() && keys.prefixes.is_empty(),
        choices: None,
        was_outdated: false.into(),
        driver: Driver::Http(Upstream {
            client,
            refusal: watch::Sender::new(None),
        }),
    })
}

/// Whether the server refuses the token or the keys. A relay answers with 400 for keys that it does not follow.
fn is_forbidden(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Refused {
            status: 400 | 401 | 403,
            ..
        }
    )
}

fn explain(error: &ClientError) -> Error {
    match error {
        ClientError::Refused { status: 401, .. } => format!("{error} in KVWATCH_TOKEN").into(),
        ClientError::Unreachable { .. } | ClientError::Refused { status: 500.., .. } => {
            Error::Unavailable(error.to_string())
        }
        _ => error.to_string().into(),
    }
}
