//! The current rows in the stream of a slot with a state.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Instant;

use tokio::time::sleep;

use super::{CHECK, Session};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::follow::waiting::pause;
use crate::slot::cursor::{Cursor, Step};
use crate::slot::event::SlotEvent;
use crate::slot::load::Request;
use crate::slot::monitor::LoadProgress;
use crate::slot::outdated;
use crate::slot::reader::{Found, Job, estimate_rows};
use crate::slot::record::Order;
use crate::slot::renewal::{Limits, renew};
use crate::warning::{warn_once, warn_once_per};

const LOCK_NOT_AVAILABLE: &str = "55P03";

impl Session {
    /// Tells the monitor which tables need a load, and warns once per table and load.
    pub(super) async fn check_loads(&mut self) -> Result<(), Error> {
        self.renew_record().await?;
        let mut needed_loads = Vec::new();
        for (order, advice) in outdated::find(&self.state, &self.name) {
            warn_once_per(order, &advice);
            needed_loads.push(advice);
        }
        self.metrics
            .send_modify(|metrics| metrics.needed_loads = needed_loads);
        Ok(())
    }

    /// Renews the fingerprints in the record, if that is due. A refusal stops no consumer, because the slot would grow.
    async fn renew_record(&mut self) -> Result<(), Error> {
        let Some(publication) = &mut self.state.publication else {
            return Ok(());
        };
        if !publication.is_own || !self.pace.count_check(publication) {
            return Ok(());
        }
        let slot = &self.name;
        let write = renew(&mut self.db, slot, publication, &Limits::CONSUMER);
        // The searches of many tables can take longer than `wal_sender_timeout`.
        let written = tokio::select! {
            written = write => written,
            Err(error) = keep_alive(&mut self.stream, self.reported) => return Err(error),
        };
        match written {
            // An `install` holds the lock briefly.
            Err(error) if error.code() == LOCK_NOT_AVAILABLE => {}
            Err(error @ Error::Server { .. }) => warn_once(&format!(
                "cannot record the columns of slot {slot}, so the checks may misjudge whether a table needs a load: {error}"
            )),
            other => return other,
        }
        Ok(())
    }

    /// Keeps a request for the end of its transaction, unless it is left over or forged.
    pub(super) async fn note_request(
        &mut self,
        request: Request,
        position: u64,
    ) -> Result<(), Error> {
        if let Request::Next(_) = request {
            if self
                .load
                .continues_at(position, self.decoder.transaction.commit)
            {
                self.request = Some(request);
            }
            return Ok(());
        }
        // The transaction is visible by now, and so is its record, with the lists that its pages must meet.
        if !self.is_state_current {
            self.read_state().await?;
        }
        let mut orders = self.state.partial_orders();
        orders.retain(|_, ordered_at| *ordered_at == position);
        if self.state.order() == Order::At(position) {
            self.request = Some(request);
        } else if !orders.is_empty() {
            self.request = self
                .load
                .add(orders.into_keys().collect())
                .map(Request::Next);
        }
        Ok(())
    }

    /// Adds the page of a request to the transaction that ends at `end`.
    pub(super) async fn push_page(&mut self, request: Request, end: u64) -> Result<(), Error> {
        // Otherwise each new connection would repeat this page.
        self.state.require_messages()?;
        let commit = self.decoder.transaction.commit;
        let mut cursor = match request {
            Request::First => {
                self.outbox.push(SlotEvent::Reset { commit }, 0);
                Cursor::default()
            }
            Request::Next(cursor) => cursor,
        };
        // A later whole load has erased the orders of single tables.
        if matches!(self.state.order(), Order::At(whole) if whole < commit) {
            // A forged cursor truncates no table that the owner has not ordered.
            let orders = self.state.partial_orders();
            cursor.queued.retain(|table| orders.contains_key(table));
        }
        self.push_rows(&mut cursor).await?;
        let next = cursor.clone().advance(&self.tables()).map(|_| cursor);
        if next.is_none() {
            self.metrics.send_modify(|metrics| metrics.load = None);
            // This notices a migration during the load, before `--once` ends.
            self.read_state().await?;
            self.outbox.push(SlotEvent::Ready { commit }, 0);
        }
        self.load.note_page(commit, end, next);
        Ok(())
    }

    /// Adds the next rows, which are all of one table. Empty tables need no page of their own.
    async fn push_rows(&mut self, cursor: &mut Cursor) -> Result<(), Error> {
        let commit = self.decoder.transaction.commit;
        while let Some(step) = cursor.advance(&self.tables()) {
            let table = cursor.table;
            let job = Job::Page(cursor, self.page_rows);
            let found = self.read(table, &job).await?.unwrap_or_default();
            if let Some(member) = self
                .state
                .member(table)
                .filter(|_| step == Step::TruncateAndRead)
            {
                self.outbox
                    .push(self.decoder.truncate_named(member.name().in_keys()), 0);
            }
            let rows = cursor.rows.saturating_add(found.rows.len() as u64);
            match found.next {
                Some(next) => *cursor = next,
                None => cursor.finish_table(),
            }
            if !found.rows.is_empty() {
                for (key, row) in found.rows.into_iter().flatten() {
                    let bytes = row.len();
                    self.outbox
                        .push(SlotEvent::State { commit, key, row }, bytes);
                }
                return self
                    .note_progress(table, rows, cursor.after.is_empty())
                    .await;
            }
        }
        Ok(())
    }

    async fn note_progress(
        &mut self,
        table: u32,
        rows: u64,
        is_complete: bool,
    ) -> Result<(), Error> {
        let Some(member) = self.state.member(table) else {
            return Ok(());
        };
        let table = member.name().in_keys();
        let estimated_rows = match self.monitor().load() {
            _ if is_complete => Some(rows),
            Some(earlier) if earlier.table == table => earlier.estimated_rows,
            _ => estimate_rows(&mut self.db, member).await?,
        };
        let progress = LoadProgress {
            table,
            rows,
            estimated_rows,
        };
        self.metrics
            .send_modify(|metrics| metrics.load = Some(progress));
        Ok(())
    }

    /// Reads the next rows that the outbox waits for.
    pub(super) async fn fill_gaps(&mut self) -> Result<(), Error> {
        if let Some((table, keys)) = self.outbox.wanted() {
            let found = self.read(table, &Job::Lookup(&keys)).await?;
            self.outbox.fill(
                table,
                found.map_or_else(|| vec![None; keys.len()], |found| found.rows),
            );
        }
        Ok(())
    }

    fn tables(&self) -> BTreeSet<u32> {
        self.state
            .members()
            .iter()
            .map(|member| member.oid)
            .collect()
    }

    /// Waits out migrations. Returns `None` if the slot does not have the table.
    async fn read(&mut self, table: u32, job: &Job<'_>) -> Result<Option<Found>, Error> {
        let start = Instant::now();
        loop {
            if self.checked.elapsed() >= CHECK {
                self.check().await?;
            }
            let Some(member) = self.state.member(table) else {
                return Ok(None);
            };
            let found = tokio::select! {
                found = self.reader.read(&mut self.db, &mut self.rights, member, job) => found?,
                Err(error) = keep_alive(&mut self.stream, self.reported) => return Err(error),
            };
            if found.is_some() {
                return Ok(found);
            }
            if start.elapsed() > 2 * CHECK {
                warn_once(&format!(
                    "the slot waits until it can read table {}, which another session has locked",
                    member.name()
                ));
            }
            sleep(pause(start)).await;
        }
    }
}

/// Keeps the server from ending a stream during a slow read.
async fn keep_alive(stream: &mut Connection, position: u64) -> Result<Infallible, Error> {
    loop {
        sleep(CHECK).await;
        stream.confirm(position, false).await?;
    }
}
