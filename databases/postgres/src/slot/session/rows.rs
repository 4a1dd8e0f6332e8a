//! The current rows in the stream of a slot with a state.

use std::convert::Infallible;
use std::time::Instant;

use tokio::time::sleep;

use super::{CHECK, Session};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::follow::waiting::pause;
use crate::slot::event::SlotEvent;
use crate::slot::load::{Cursor, Request};
use crate::slot::reader::{Found, Job};
use crate::slot::record::Order;
use crate::slot::state::Member;
use crate::warning::warn_once;

impl Session {
    /// Keeps a request for the end of its transaction, unless it is left over or forged.
    pub(super) async fn note_request(
        &mut self,
        request: Request,
        position: u64,
    ) -> Result<(), Error> {
        let is_valid = match request {
            Request::Next(_) => self
                .load
                .continues_at(position, self.decoder.transaction.commit),
            Request::First => {
                // The transaction is visible by now, and so is its record.
                if !self.is_state_current {
                    self.read_state().await?;
                }
                self.state.order() == Order::At(position)
            }
        };
        if is_valid {
            self.request = Some(request);
        }
        Ok(())
    }

    /// Adds the page of a request to the transaction that ends at `end`.
    pub(super) async fn push_page(&mut self, request: Request, end: u64) -> Result<(), Error> {
        // Otherwise each new connection would repeat this page.
        self.state.require_messages()?;
        let commit = self.decoder.transaction.commit;
        let mut next = Some(match request {
            Request::First => {
                self.outbox.push(SlotEvent::Reset { commit }, 0);
                Cursor::default()
            }
            Request::Next(cursor) => cursor,
        });
        let mut rows = Vec::new();
        while let Some(cursor) = next.take_if(|_| rows.is_empty()) {
            let Some(table) = self.tables().filter(|table| *table >= cursor.table).min() else {
                break;
            };
            let found = self
                .read(table, &Job::Page(&cursor, self.page_rows))
                .await?
                .unwrap_or_default();
            let later = self.tables().filter(|later| *later > table).min();
            next = found.next.or(later.map(|table| Cursor {
                table,
                ..Cursor::default()
            }));
            rows = found.rows;
        }
        for (key, row) in rows.into_iter().flatten() {
            let bytes = row.len();
            self.outbox
                .push(SlotEvent::State { commit, key, row }, bytes);
        }
        if next.is_none() {
            // This warns of a migration during the load, before `--once` ends.
            self.read_state().await?;
            self.outbox.push(SlotEvent::Ready { commit }, 0);
        }
        self.load.note_page(commit, end, next);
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

    fn tables(&self) -> impl Iterator<Item = u32> {
        self.state.members().iter().map(|member| member.oid)
    }

    /// Waits out migrations. Returns `None` if the slot does not have the table.
    async fn read(&mut self, table: u32, job: &Job<'_>) -> Result<Option<Found>, Error> {
        let start = Instant::now();
        let is_wanted = |member: &&Member| member.oid == table;
        loop {
            if self.checked.elapsed() >= CHECK {
                self.check().await?;
            }
            let Some(member) = self.state.members().iter().find(is_wanted) else {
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
