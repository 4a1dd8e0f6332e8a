//! What the user has asked to watch, and how.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::catalog::choice::{Choice, Columns};
use crate::catalog::lists::Lists;
use crate::catalog::name::{Name, PUBLIC};
use crate::catalog::search_path;
use crate::connection::config::Config;
use crate::connection::wire::Connection;
use crate::error::Error;

const MAX_BYTES: usize = 1 << 30;
const MAX_POLLED_BYTES: usize = 32 << 20;

/// The options of a program that decides who may read which rows. This is not part of the API.
#[derive(Clone, Debug, Default)]
pub struct Safeguards {
    /// Publishes no commit that follows a migration of any watched table before the reload. It costs a catalog query
    /// per batch of commits, and batches grow under load.
    pub checks_each_batch: bool,
    /// Clones share these, so a later driver keeps hiding the columns of a lost list.
    pub(crate) lists: Lists,
}

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) config: Config,
    /// The tables as the user has named them, maybe without a schema or more than once.
    pub(crate) requests: Vec<Choice>,
    /// The distinct tables. Empty until [`resolve`](Self::resolve).
    pub(crate) tables: Vec<Choice>,
    /// The tables that the search path has found. A driver and its follower share them, and keep them for their whole
    /// run, because keys contain the schema.
    pub(crate) on_path: Arc<OnceLock<Vec<Name>>>,
    /// `None` forbids polling.
    pub(crate) poll_interval: Option<Duration>,
    pub(crate) max_bytes: Option<usize>,
    pub(crate) safeguards: Safeguards,
    pub(crate) timeout: Duration,
    pub(crate) stale_after: Option<Duration>,
}

impl Plan {
    /// A copy that asks the search path anew.
    pub(crate) fn detached(&self) -> Self {
        Self {
            on_path: Arc::default(),
            ..self.clone()
        }
    }

    /// Parses the name of a table, which may then still lack its schema.
    pub(crate) fn parse(&self, text: &str) -> Result<Name, Error> {
        Name::parse(text, self.config.schema.as_deref().unwrap_or_default())
    }

    /// Returns the full name of a table, which must be watched.
    pub(crate) fn watched(&self, text: &str) -> Result<Name, Error> {
        let name = self.qualify(&self.parse(text)?);
        if self
            .requests
            .iter()
            .any(|request| self.qualify(&request.name) == name)
        {
            return Ok(name);
        }
        Err(Error::NoSuchTable {
            table: name.to_string(),
        })
    }

    pub(crate) fn qualify(&self, name: &Name) -> Name {
        if name.has_schema() {
            return name.clone();
        }
        let mut on_path = self.on_path.get().into_iter().flatten();
        let found = on_path.find(|found| found.table == name.table);
        Name {
            schema: found.map_or(PUBLIC, |found| &found.schema).to_owned(),
            table: name.table.clone(),
        }
    }

    /// Returns this plan with its [`tables`](Self::tables). Only the first call asks the server.
    pub(crate) async fn resolve(&self, db: &mut Connection) -> Result<Self, Error> {
        if self.on_path.get().is_none() {
            let open = self
                .requests
                .iter()
                .filter(|request| !request.name.has_schema());
            let open = Vec::from_iter(open.map(|request| request.name.table.clone()));
            let found = search_path::find(db, &open, self.config.search_path.as_deref()).await?;
            _ = self.on_path.set(found);
        }
        let mut tables = Vec::<Choice>::new();
        for request in &self.requests {
            let name = self.qualify(&request.name);
            let columns = request.columns.clone();
            match tables.iter_mut().find(|known| known.name == name) {
                // Naming a table again never exposes the columns that were left out.
                Some(_) if columns == Columns::All => {}
                Some(known) => known.columns = columns,
                None => tables.push(Choice { name, columns }),
            }
        }
        Ok(Self {
            tables,
            ..self.clone()
        })
    }

    /// Refuses two lists of columns for one table, however it is spelled. Call it after [`resolve`](Self::resolve).
    pub(crate) fn require_single_lists(&self) -> Result<(), Error> {
        let mut listed = Vec::new();
        for request in &self.requests {
            if request.columns == Columns::All {
                continue;
            }
            let name = self.qualify(&request.name);
            if listed.contains(&name) {
                return Err(Error::invalid(format!(
                    "the columns of table {name} are chosen twice: write them all into one list"
                )));
            }
            listed.push(name);
        }
        Ok(())
    }

    pub(crate) fn limit(&self, is_polling: bool) -> usize {
        self.max_bytes.unwrap_or(if is_polling {
            MAX_POLLED_BYTES
        } else {
            MAX_BYTES
        })
    }
}
