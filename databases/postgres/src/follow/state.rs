//! The published rows, and the follower's contact with its driver.

use std::time::Duration;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View};
use kvwatch::source::{Behind, Freshness, Sink, Source, Status, Update};
use kvwatch::{Backoff, Bookmark, Builder, Change, Revision};
use kvwatch_rows::schema::Schema;
use tokio::sync::{oneshot, watch};

use super::apply::{Applied, change};
use super::transaction::Transaction;
use crate::catalog::constraints::Constraints;
use crate::catalog::rights::Shown;
use crate::catalog::table::Table;
use crate::copy::SharedRows;
use crate::encode::published_columns;
use crate::error::{Error, Obstacle};
use crate::plan::Plan;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(3));
const REVOKED: &str = "the role may no longer read a published column";
/// The target of the notice of polling, so that a program can omit it. `docs/library/operating.md` publishes the name.
const POLLING: &str = "kvwatch_postgres::polling";

/// The result of reading the tables.
pub(super) struct Read {
    pub(super) content: Content,
    /// The size of all rows.
    pub(super) bytes: usize,
}

pub(super) enum Content {
    All(Snapshot),
    /// The keys that differ from the published rows, each with its new value.
    Difference(Vec<(Bytes, Option<Bytes>)>),
}

/// What the follower knows about the age of the published rows.
#[derive(Clone, Copy)]
pub(super) enum Proof {
    /// They have every commit from before this time. The next proof usually comes within this cycle.
    Fresh(Freshness, Duration),
    /// The standby has not applied any position that it was asked for.
    Pending,
    /// The standby receives nothing.
    NoReceiver,
    /// The server gives no proof.
    Impossible,
}

/// The requests for all earlier commits, which are numbered from 1.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Requests {
    pub(crate) last: u64,
    /// The last one that may cut the server's rest short.
    pub(crate) last_urgent: u64,
}

/// The driver's end of the contact.
#[derive(Debug)]
pub(crate) struct Contact {
    pub(crate) source: Source,
    pub(crate) rows: SharedRows,
    pub(crate) schema: Schema,
    pub(crate) polling: watch::Receiver<Option<Obstacle>>,
    pub(crate) is_standby: watch::Receiver<bool>,
    pub(crate) requested: watch::Sender<Requests>,
    /// The last call that was served, with its result.
    pub(crate) served: watch::Receiver<(u64, Bookmark)>,
}

/// The follower's end. It outlasts each round.
pub(crate) struct State {
    pub(super) sink: Sink,
    /// The limits of the next hub.
    engine: Builder,
    stale_after: Option<Duration>,
    rows: SharedRows,
    schema: Schema,
    pub(super) bytes: usize,
    pub(super) shown: Vec<Shown>,
    /// Whether the rows and the history have a column that the role may not read.
    pub(super) is_revoked: bool,
    /// Whether any round has followed a slot.
    pub(super) had_slot: bool,
    /// The fingerprint under which a poll has exceeded its limit since the last read.
    pub(super) exceeds_polling: Option<String>,
    /// Whether the last poll has found a standby without a WAL receiver.
    pub(super) lacks_receiver: watch::Sender<bool>,
    /// Takes the result of the first read.
    pub(super) starting: Option<oneshot::Sender<Result<(), Error>>>,
    polling: watch::Sender<Option<Obstacle>>,
    pub(super) is_standby: watch::Sender<bool>,
    requested: watch::Receiver<Requests>,
    served: watch::Sender<(u64, Bookmark)>,
}

impl State {
    pub(crate) fn new(
        engine: Builder,
        plan: &Plan,
        starting: oneshot::Sender<Result<(), Error>>,
    ) -> Result<(Self, Contact), Error> {
        let limits = engine.same_limits();
        // Each run counts its revisions from 0, so this hub has no start revision.
        let (publisher, _) = engine.same_limits().spawn()?;
        let rows = SharedRows::new();
        let served = (0, publisher.hub().bookmark());
        let requested = watch::Sender::default();
        let state = Self {
            sink: Sink::new(publisher).backoff(BACKOFF).reader(rows.clone()),
            rows: rows.clone(),
            schema: Schema::default(),
            bytes: 0,
            engine: limits,
            stale_after: plan.stale_after,
            shown: Vec::new(),
            is_revoked: false,
            had_slot: false,
            exceeds_polling: None,
            lacks_receiver: watch::Sender::new(false),
            starting: Some(starting),
            polling: watch::Sender::new(None),
            is_standby: watch::Sender::new(false),
            requested: requested.subscribe(),
            served: watch::Sender::new(served),
        };
        let contact = Contact {
            source: state.sink.source(),
            rows,
            schema: state.schema.clone(),
            polling: state.polling.subscribe(),
            is_standby: state.is_standby.subscribe(),
            requested,
            served: state.served.subscribe(),
        };
        Ok((state, contact))
    }

    /// The published rows. `None` if the next read starts a hub.
    pub(super) fn published(&self) -> Option<View> {
        (self.starting.is_none() && !self.is_revoked).then(|| self.rows.get().into_view())
    }

    /// The published rows, to which transactions can be applied.
    pub(super) fn applied(&self) -> Applied {
        Applied::new(self.rows.get(), self.bytes)
    }

    /// While a column is revoked, the source is refused, and the next read starts a hub without a history.
    pub(super) fn set_revoked(&mut self, is_revoked: bool) {
        self.is_revoked = is_revoked;
        if is_revoked && !matches!(self.sink.source().status(), Status::Refused { .. }) {
            self.sink.refused(Error::reloading(REVOKED));
        }
    }

    /// Tells consumers what the round waits for.
    pub(super) fn report(&mut self, reason: &str) {
        if self.is_revoked {
            self.sink
                .refused(Error::reloading(format!("{REVOKED}; {reason}")));
        } else {
            self.sink.behind(Error::reloading(reason));
        }
    }

    /// Ends the hub, and starts another one on these rows.
    fn restart(&mut self, mut rows: Snapshot) -> Result<(), Error> {
        // No mirror of the old hub can take a later revision for its own.
        let revision = self.rows.get().revision() + 1;
        let (publisher, _) = self.engine.same_limits().last_commit(revision).spawn()?;
        rows.apply(revision, &[] as &[Change]);
        self.publish(Update::Reset)?;
        self.rows.set(rows);
        self.is_revoked = false;
        self.publish(Update::Start(Box::new(publisher)))
    }

    /// Publishes a read, which then needs [`prove`](Self::prove). `polling` is the reason for that mode. Only a poll
    /// that follows a poll is no lag.
    pub(super) fn replace(
        &mut self,
        read: Read,
        tables: &[Table],
        polling: Option<&Obstacle>,
    ) -> Result<(), Error> {
        let is_lag = !(self.set_polling(polling) && polling.is_some());
        self.bytes = read.bytes;
        self.exceeds_polling = None;
        self.describe(tables);
        match read.content {
            Content::All(rows) if self.is_revoked => self.restart(rows)?,
            Content::All(rows) => self.rows.set(rows),
            Content::Difference(changed) if changed.is_empty() && !is_lag => {}
            Content::Difference(changed) => {
                let mut rows = self.rows.get();
                let revision = rows.revision() + 1 + Revision::from(is_lag);
                let with_previous = |(key, value)| change(rows.get(&key).cloned(), key, value);
                let changes = Vec::from_iter(changed.into_iter().map(with_previous));
                rows.apply(revision, &changes);
                self.rows.set(rows);
                self.publish(match is_lag {
                    true => Update::Resync(revision, changes),
                    false => Update::Transactions(vec![(revision, changes)]),
                })?;
            }
        }
        Ok(())
    }

    /// Notes the columns of the published rows.
    pub(super) fn describe(&mut self, tables: &[Table]) {
        for table in tables {
            let name = table.name.in_keys();
            self.schema.set_generated(&name, table.generated.clone());
            self.schema.set(&name, published_columns(table));
        }
        self.shown = tables.iter().map(Shown::of).collect();
    }

    /// Notes the unique indexes and foreign keys of tables that are otherwise as described.
    pub(super) fn describe_constraints(&self, tables: &[Table], constraints: &Constraints) {
        for table in tables {
            let mut columns = Vec::from_iter(published_columns(table));
            for (published, column) in columns.iter_mut().zip(&table.columns) {
                let current = constraints.get(table.oid, column.number);
                published.is_unique = current.is_unique;
                published.foreign_keys = current.foreign_keys;
            }
            self.schema.set(&table.name.in_keys(), columns);
        }
    }

    /// Sets the status of the published rows. The first call completes the start.
    pub(super) fn prove(&mut self, proof: Proof) {
        self.lacks_receiver
            .send_replace(matches!(proof, Proof::NoReceiver));
        match proof {
            Proof::Fresh(noted, cycle) => {
                self.sink
                    .fresh(noted.with_cycle(cycle).with_stale_after(self.stale_after));
                self.sink.live();
            }
            Proof::Pending => self.sink.behind(Behind),
            Proof::NoReceiver => self.sink.behind(Error::NoWalReceiver),
            Proof::Impossible => {
                self.sink.fresh(None);
                self.sink.live();
            }
        }
        if let Some(starting) = self.starting.take() {
            _ = starting.send(Ok(()));
        }
    }

    /// Returns whether the follower was polling before.
    pub(super) fn set_polling(&mut self, polling: Option<&Obstacle>) -> bool {
        self.had_slot |= polling.is_none();
        let before = self.polling.send_replace(polling.cloned());
        match polling {
            _ if polling == before.as_ref() => {}
            Some(obstacle) => tracing::warn!(target: POLLING, "polling, because {obstacle}"),
            None => tracing::info!("following each commit through a slot"),
        }
        before.is_some()
    }

    /// Publishes one batch of the transactions, each as a revision. After an error, none of that batch is published.
    pub(super) fn commit(
        &mut self,
        transactions: &mut impl Iterator<Item = Transaction>,
        tables: &[Table],
        limit: usize,
    ) -> Result<(), Error> {
        let mut applied = self.applied();
        applied.extend(transactions, tables, limit)?;
        if applied.revisions.is_empty() {
            return Ok(());
        }
        self.bytes = applied.bytes;
        self.rows.set(applied.rows);
        self.publish(Update::Transactions(applied.revisions))
    }

    /// Blocks for the dispatcher if need be. A future could be dropped with its round, after the rows have changed,
    /// and watchers would get a lag that does not heal.
    fn publish(&mut self, update: Update) -> Result<(), Error> {
        self.sink.apply(update).map_err(|_| Error::Stopped)
    }

    /// The last call of `sync`, unless it was served.
    pub(super) fn sync_request(&self) -> Option<u64> {
        let last = self.requested.borrow().last;
        (last > self.served.borrow().0).then_some(last)
    }

    pub(super) fn has_urgent_request(&self) -> bool {
        self.requested.borrow().last_urgent > self.served.borrow().0
    }

    /// Waits for a request that is neither served nor among the first `started` ones. Cancel safe.
    pub(super) async fn sync_requested_after(&mut self, started: u64) {
        let known = self.served.borrow().0.max(started);
        self.wait_for(|requests| requests.last > known).await;
    }

    /// Waits for an urgent request that is not served. Cancel safe.
    pub(super) async fn urgent_sync_requested(&mut self) {
        let served = self.served.borrow().0;
        self.wait_for(|requests| requests.last_urgent > served)
            .await;
    }

    async fn wait_for(&mut self, condition: impl FnMut(&Requests) -> bool) {
        if self.requested.wait_for(condition).await.is_err() {
            // The driver is gone, and has closed the source.
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn serve_sync(&mut self, request: u64) {
        let revision = self.rows.get().revision();
        let epoch = self.sink.source().hub().epoch();
        self.served
            .send_replace((request, Bookmark { epoch, revision }));
    }
}
