//! One history of a store, with the keys that were chosen when it was opened.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use kvwatch::mirror::View;
use kvwatch::source::{Source, SourceError, SourceMirror, Status};
use kvwatch::{Bookmark, Hub, Selector};
use kvwatch_rows::schema::{Column, Schema};
use kvwatch_sqlite::TableReader;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::columns::Stamp;
use super::start::Position;
use super::store::{Follower, Store};
use crate::error::Error;
use crate::rules::{Catalog, Grants, Keyed, Policy};

/// How long a failed read may take to heal. A restore fails a read before its follower notices it and ends the hub.
const GRACE: Duration = Duration::from_millis(250);

/// What the command must know about a kind of source.
pub(crate) struct Kind {
    /// Whether the hub has only recent changes, and the store can send older ones again.
    pub(crate) is_remote: bool,
    /// Whether `--once` waits for a source that is behind. Such a source must report a stall as a failure.
    pub(crate) waits_while_behind: bool,
    /// The possible causes of changes that the source cannot deliver. The hub does not tell them apart.
    pub(crate) why_removed: &'static str,
    /// The possible causes of a position that is no part of the store's history.
    pub(crate) why_diverged: &'static str,
    /// Set if no later start can continue from a position.
    pub(crate) why_no_resume: Option<&'static str>,
    /// Recognizes the errors of a read that are a lock or a refusal.
    pub(super) explain: fn(&SourceError) -> Option<Error>,
}

/// One hub of a store. Dropping it closes the store.
pub(crate) struct Origin {
    pub(super) source: Source,
    pub(crate) hub: Hub,
    pub(crate) kind: &'static Kind,
    /// The keys that the user has asked for. The hub may have more.
    pub(crate) selector: Selector,
    /// Whether values are rows of a table.
    pub(crate) has_rows: bool,
    /// The columns of a database. Other sources have none.
    pub(crate) schema: Option<Schema>,
    /// The tables whose keys start with an owner.
    pub(crate) keyed: Vec<Keyed>,
    pub(crate) policy: Arc<Policy>,
    /// The columns on which `keyed`, `policy` and `grants` rest.
    pub(super) catalog: Option<Catalog>,
    /// Set with `--grant`.
    pub(crate) grants: Option<Arc<Grants>>,
    /// The origin from which `--key` derives this one.
    pub(super) base: Option<Box<Self>>,
    /// SQLite's choices of columns at the start.
    pub(super) choices: Option<Stamp>,
    /// Starts with the first need for a state. Only it has the last rows of a lost table.
    mirror: Mutex<Option<SourceMirror>>,
    /// Signals each failed read of the mirror.
    failed_reads: watch::Sender<()>,
    /// Makes the driver check for a [`refusal`](Self::refusal) now.
    pub(super) recheck: Notify,
    store: Store,
}

impl Origin {
    pub(super) fn new(source: Source, kind: &'static Kind, follower: Follower) -> Self {
        Self {
            hub: source.hub(),
            selector: source.keys(),
            source,
            kind,
            has_rows: follower.schema().is_some(),
            schema: follower.schema(),
            keyed: Vec::new(),
            policy: Arc::default(),
            catalog: None,
            grants: None,
            base: None,
            choices: None,
            mirror: Mutex::default(),
            failed_reads: watch::Sender::default(),
            recheck: Notify::new(),
            store: Store::new(follower),
        }
    }

    /// All columns behind a served table or alias. `None` unless the store is a database.
    pub(crate) fn columns(&self, name: &str) -> Option<Arc<[Column]>> {
        let original = self
            .policy
            .table(name)
            .map_or(name, |table| &table.original);
        Some(self.schema.as_ref()?.get(original).unwrap_or_default())
    }

    /// Whether its transactions are differences between two states, in the order of their keys.
    pub(crate) fn is_polled(&self) -> bool {
        self.base.as_deref().unwrap_or(self).store.is_polled()
    }

    /// The reader of a SQLite file with triggers, whose `schema` knows only the tables that were read.
    pub(crate) fn log_reader(&self) -> Option<TableReader> {
        self.store.log_reader()
    }

    /// Waits until the hub has every earlier commit. Returns `false` if it ends first.
    pub(super) async fn barrier(&self) -> Result<bool, &'static str> {
        let base = self.base.as_deref().unwrap_or(self);
        tokio::select! {
            passed = base.store.barrier(&base.source) => passed?,
            _ = base.hub.ended() => return Ok(false),
        }
        // Otherwise the commits may be in the store's next hub.
        let is_current =
            base.source.hub().epoch() == base.hub.epoch() && base.hub.end_reason().is_none();
        Ok(is_current && self.hub.wait_for_async(base.hub.revision()).await.is_ok())
    }

    /// Returns the status once it is live, or after this time.
    pub(crate) async fn wait_until_live(&self, limit: Duration) -> Status {
        let mut status = self.source.status();
        let live = async {
            while !status.is_live() {
                status = self.source.status_after_async(&status).await;
            }
        };
        let _late = timeout(limit, live).await;
        status
    }

    /// Completes a bookmark of the hub.
    pub(crate) fn position(&self, bookmark: Bookmark) -> Position {
        let proof = self.source.proof();
        Position { bookmark, proof }
    }

    /// The mirror of the selected keys, once a state was wanted.
    pub(crate) fn mirror(&self) -> Option<SourceMirror> {
        self.mirror.lock().clone()
    }

    /// The selected keys, and the lists of the rows in each group.
    pub(crate) fn mirrored(&self) -> Selector {
        let groups = self.policy.members();
        Selector::any(groups.into_iter().chain([self.selector.clone()]))
    }

    /// Frees the state. The next need for one reads it again.
    pub(crate) fn stop_mirror(&self) {
        let mirror = self.mirror.lock().take();
        drop(mirror);
    }

    pub(super) fn start_mirror(&self) -> Result<SourceMirror, Error> {
        if let Some(mirror) = self.mirror() {
            return Ok(mirror);
        }
        let mirror = self.source.mirror(self.mirrored());
        let (mirror, driver) = mirror.map_err(|error| format!("cannot read the keys: {error}"))?;
        let runtime = Handle::current();
        let failed_reads = self.failed_reads.clone();
        // The driver sleeps after each failed read.
        let following = driver.run_async(move |delay| {
            failed_reads.send_replace(());
            // Outside a task, the timer would panic once the runtime has shut down.
            tokio::spawn(async move { sleep(delay).await })
        });
        // The reads of SQLite block.
        let thread = thread::Builder::new().name("mirror".to_owned());
        let spawned = thread.spawn(move || runtime.block_on(following));
        spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(self.mirror.lock().get_or_insert(mirror).clone())
    }

    /// Waits for a state with all that the hub has published. Returns `None` if the hub ends first.
    ///
    /// The mirror repeats a failed read. This returns its error, unless that is `transient`.
    pub(crate) async fn state(&self, transient: fn(&Error) -> bool) -> Result<Option<View>, Error> {
        let Some(mirror) = self.start_mirror()?.mirror() else {
            return Ok(None);
        };
        let failure = async {
            let mut failed_reads = self.failed_reads.subscribe();
            let lasting = || self.read_error().filter(|error| !transient(error));
            loop {
                _ = failed_reads.wait_for(|()| lasting().is_some()).await;
                sleep(GRACE).await;
                if let Some(error) = lasting() {
                    return error;
                }
            }
        };
        Ok(tokio::select! {
            error = failure => return Err(error),
            _ = self.hub.ended() => None,
            // A state of the store's next hub is no state of this history.
            view = mirror.wait_for_async(self.hub.revision()) => view.ok().filter(|_| self.hub.end_reason().is_none()),
        })
    }

    /// The reason why the last read of the state has failed, if it has.
    pub(super) fn read_error(&self) -> Option<Error> {
        let error = self.mirror()?.read_error()?;
        let outage = || Error::Unavailable(format!("cannot read the keys: {error}"));
        Some((self.kind.explain)(&error).unwrap_or_else(outage))
    }

    /// The reason why the store may no longer permit what the hub has, if there is one.
    pub(super) fn refusal(&self) -> Option<String> {
        if let Status::Refused { error, .. } = self.source.status() {
            return Some(error.to_string());
        }
        if let Some(Error::Failed(reason) | Error::Refused(reason)) = self.read_error() {
            return Some(reason);
        }
        if self.choices.as_ref().is_some_and(Stamp::has_changed) {
            return Some("the choice of columns has changed".to_owned());
        }
        self.base.as_ref()?.refusal()
    }

    /// Waits for an event after this call that may change the [`refusal`](Self::refusal).
    pub(super) fn next_event(&self) -> impl Future<Output = ()> + '_ {
        let base = self.base.as_deref().unwrap_or(self);
        let status = self.source.status();
        let proof = base.source.freshness();
        let revision = base.hub.revision();
        let [mut own_reads, mut base_reads] =
            [self, base].map(|origin| origin.failed_reads.subscribe());
        async move {
            tokio::select! {
                _ = self.source.status_after_async(&status) => {}
                _ = base.source.freshness_after_async(proof) => {}
                // A stale store may publish without proofs.
                Ok(_) = base.hub.wait_for_async(revision + 1), if !status.is_live() => {}
                _ = own_reads.changed() => {}
                _ = base_reads.changed() => {}
            }
        }
    }

    /// Frees the store's resources, such as a replication slot, even while consumers still hold the origin.
    pub(super) fn close(&self) {
        self.source.close();
        self.store.close();
        if let Some(base) = &self.base {
            base.close();
        }
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.close();
    }
}
