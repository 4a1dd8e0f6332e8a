//! The place of a load, which is a message in the server's log.
//!
//! A *request* is such a message. An empty one begins a load, and any other holds a [`Cursor`].
//!
//! 1. At a request, the consumer reads one page. Its rows are the events of that transaction.
//! 2. Once the page is confirmed, the consumer writes the next request, and lets the slot advance to the start of the page's commit.
//!    The slot gets no other position until the last page is confirmed, so each restart begins right at a request.
//! 3. A consumer follows only the empty requests that the record names, the request at which the slot rests, and the one that it has
//!    written itself. Others are left over or forged.
//! 4. An order of single tables that meets an open load joins its cursor, and has no page. The slot passes that order only on
//!    its way to a request that has those tables.
//!
//! A page is read after all earlier commits are visible, and each later commit follows it in the stream. Each row therefore ends at its
//! newest value.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;

use super::cursor::Cursor;
use super::state::SlotName;
use crate::catalog::PREAMBLE;
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

pub(super) enum Request {
    First,
    Next(Cursor),
}

impl Request {
    /// A damaged cursor skips no row: it reads all of them again.
    pub(super) fn parse(content: &[u8]) -> Self {
        if content.is_empty() {
            return Self::First;
        }
        Self::Next(serde_json::from_slice(content).unwrap_or_default())
    }

    /// Writes the message, and returns its position.
    pub(super) async fn write(&self, db: &mut Connection, slot: &SlotName) -> Result<u64, Error> {
        let content = match self {
            Self::First => String::new(),
            Self::Next(cursor) => serde_json::to_string(cursor).expect("a cursor is plain data"),
        };
        // The stream gets a commit only once it is flushed. No standby needs it, because the slot stays before it.
        let sql = format!(
            "{PREAMBLE} SET LOCAL synchronous_commit = local; SELECT pg_logical_emit_message(true, '{}', {}::text) - '0/0'",
            slot.publication(),
            escape_literal(&content)
        );
        let [position] = db.query_one(&sql).await?;
        number(&position)
    }
}

enum Phase {
    Idle,
    /// A page waits for its confirmation. `next` is `None` after the last one.
    Delivered {
        commit: u64,
        end: u64,
        next: Option<Cursor>,
    },
    /// The next request has yet to be written.
    Confirmed(Cursor),
    /// The request at this position has yet to arrive.
    Requested(u64, Cursor),
}

pub(super) struct Load {
    phase: Phase,
    /// The slot's position at the start of the connection.
    start: u64,
    /// The position that the slot must not pass.
    hold: Option<u64>,
}

impl Load {
    pub(super) fn new(start: u64) -> Self {
        Self {
            phase: Phase::Idle,
            start,
            hold: None,
        }
    }

    /// Whether pages have yet to be delivered.
    pub(super) fn is_open(&self) -> bool {
        !matches!(
            self.phase,
            Phase::Idle | Phase::Delivered { next: None, .. }
        )
    }

    /// Whether to follow the cursor of the message at `position`, in the transaction with this `commit`.
    pub(super) fn continues_at(&self, position: u64, commit: u64) -> bool {
        commit == self.start || matches!(self.phase, Phase::Requested(own, _) if own == position)
    }

    /// Adds tables to the open load, or else returns the start of a new one.
    pub(super) fn add(&mut self, tables: BTreeSet<u32>) -> Option<Cursor> {
        match &mut self.phase {
            Phase::Idle | Phase::Delivered { next: None, .. } => {
                return Some(Cursor::partial(tables));
            }
            Phase::Delivered {
                next: Some(cursor), ..
            }
            | Phase::Confirmed(cursor) => cursor.queued.extend(tables),
            Phase::Requested(_, cursor) => {
                // The written request lacks these tables, so another one replaces it.
                cursor.queued.extend(tables);
                self.phase = Phase::Confirmed(cursor.clone());
            }
        }
        None
    }

    pub(super) fn note_page(&mut self, commit: u64, end: u64, next: Option<Cursor>) {
        self.hold.get_or_insert(commit);
        self.phase = Phase::Delivered { commit, end, next };
    }

    /// Notes the consumer's position, and returns the furthest one for the slot.
    pub(super) fn note_confirmation(&mut self, confirmed: u64) -> u64 {
        if let Phase::Delivered { commit, end, next } = &mut self.phase
            && confirmed >= *end
        {
            self.hold = next.is_some().then_some(*commit);
            self.phase = next.take().map_or(Phase::Idle, Phase::Confirmed);
        }
        self.hold.unwrap_or(u64::MAX)
    }

    /// Writes the next request, if it is due.
    pub(super) async fn request_next(
        &mut self,
        db: &mut Connection,
        slot: &SlotName,
    ) -> Result<(), Error> {
        if let Phase::Confirmed(cursor) = &self.phase {
            let position = Request::Next(cursor.clone()).write(db, slot).await?;
            self.phase = Phase::Requested(position, cursor.clone());
        }
        Ok(())
    }
}
