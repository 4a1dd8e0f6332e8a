//! The connections of one consumer. Any error ends both.
//!
//! The ordinary connection checks the slot each second, also while the consumer takes nothing. That check replaces a
//! timeout on the stream, which may be silent for as long as the server decodes. It also ends the stream when the server
//! shuts down, which would otherwise wait for the confirmation of each commit.

use std::convert::Infallible;
use std::mem;
use std::time::{Duration, Instant};

use postgres_protocol::message::frontend;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::decoder::Decoder;
use super::event::SlotEvent;
use super::rights::Rights;
use super::state::{SlotName, State, in_use, useless};
use crate::catalog::PREAMBLE;
use crate::catalog::obstacles;
use crate::catalog::table::number;
use crate::connection::fields::Fields;
use crate::connection::open::connect;
use crate::connection::wire::{Connection, server_error};
use crate::error::{Error, Obstacle};
use crate::follow::read::END_OF_LOG;
use crate::follow::slot::{flush_log, prepare};
use crate::follow::visibility::Visible;
use crate::follow::waiting::pause;
use crate::plan::Plan;
use crate::warning::warn_once;

const CHECK: Duration = Duration::from_secs(1);
/// A batch takes no further message after this many bytes of the stream.
const BATCH_BYTES: usize = 256 << 10;
/// The longest wait for the server to take the last confirmation.
const FAREWELL: Duration = Duration::from_secs(2);

/// Events, each with the position that confirms it. Only a commit has one.
pub(super) type Batch = Vec<(SlotEvent, u64)>;

pub(super) struct Session {
    db: Connection,
    stream: Connection,
    name: SlotName,
    /// The server's process for the stream.
    process: u32,
    rights: Rights,
    decoder: Decoder,
    /// A snapshot from after the last check. An older one could not widen the ids of the stream.
    visible: Option<Visible>,
    checked: Instant,
    batch: Batch,
    batch_bytes: usize,
    is_in_transaction: bool,
    /// Every commit before this position has become events.
    passed: u64,
    /// The position that confirms all events so far.
    delivered: u64,
    /// The position that the consumer has confirmed.
    confirmed: watch::Receiver<u64>,
    /// The position that the slot has. It must never go back.
    reported: u64,
    /// The end of the log at the start, until the stream has passed it.
    present: Option<u64>,
}

impl Session {
    pub(super) async fn open(
        plan: Plan,
        name: SlotName,
        confirmed: watch::Receiver<u64>,
    ) -> Result<Self, Error> {
        let mut db = connect(&plan.config, plan.timeout).await?;
        let state = State::read(&mut db, &name).await?;
        let (slot, publication) = state.require_complete(&name)?;
        state.require_permission()?;
        if let Some(process) = slot.process {
            return Err(in_use(&name, process));
        }
        let rights = Rights::check(&mut db, &plan, publication, &name).await?;
        let [present] = db
            .query_one(&format!("{PREAMBLE} SELECT {END_OF_LOG}"))
            .await?;
        flush_log(&mut db, true).await?;
        let (mut stream, process) = match prepare(&plan.config, &db).await {
            Ok(prepared) => prepared,
            Err(error) => {
                return Err(Error::NoSlot(obstacles::of_refusal(
                    error,
                    &plan.config.user,
                )?));
            }
        };
        let start = format!(
            "START_REPLICATION SLOT \"{name}\" LOGICAL 0/0 (proto_version '1', publication_names '{}')",
            name.publication()
        );
        let started = stream.execute(&start).await;
        // Another consumer may have come or gone since the first read, and the catalog explains a failure best.
        let state = State::read(&mut db, &name).await?;
        let (slot, _) = state.require_complete(&name)?;
        if let Some(other) = slot.process.filter(|other| *other != process) {
            return Err(in_use(&name, other));
        }
        started?;
        Ok(Self {
            db,
            stream,
            name,
            process,
            rights,
            decoder: Decoder::default(),
            visible: None,
            checked: Instant::now(),
            batch: Batch::new(),
            batch_bytes: 0,
            is_in_transaction: false,
            passed: slot.confirmed,
            delivered: 0,
            confirmed,
            reported: slot.confirmed,
            present: Some(number(&present)?),
        })
    }

    pub(super) async fn run(&mut self, batches: &mpsc::Sender<Batch>) -> Result<Infallible, Error> {
        loop {
            while self.batch_bytes < BATCH_BYTES && self.stream.has_message()? {
                self.take_message()
                    .await
                    .map_err(|error| self.explain(error))?;
            }
            tokio::select! {
                biased;
                () = sleep_until((self.checked + CHECK).into()) => self.check().await?,
                Ok(()) = self.confirmed.changed() => self.report(false).await?,
                permit = batches.reserve(), if !self.batch.is_empty() => {
                    permit.map_err(|_| Error::Stopped)?.send(mem::take(&mut self.batch));
                    self.batch_bytes = 0;
                }
                filled = self.stream.fill(), if self.batch_bytes < BATCH_BYTES => filled?,
            }
        }
    }

    /// Sends the last confirmation, and waits briefly until the server has it.
    pub(super) async fn close(mut self) {
        let farewell = async {
            self.report(false).await?;
            self.stream
                .send(|out| {
                    frontend::copy_done(out);
                    Ok(())
                })
                .await?;
            // The server handles our messages in order.
            while self.stream.receive().await?.0 != b'c' {}
            Ok::<_, Error>(())
        };
        // At worst, the next consumer repeats some changes.
        let _unconfirmed = timeout(FAREWELL, farewell).await;
    }

    fn explain(&self, error: Error) -> Error {
        match error.code() {
            "42704" => useless(
                &self.name,
                &format!("its publication was missing for a while ({error})"),
            ),
            "22P05" | "22021" => useless(
                &self.name,
                &format!("the server cannot send its next change ({error})"),
            ),
            _ => error,
        }
    }

    async fn check(&mut self) -> Result<(), Error> {
        let state = State::read(&mut self.db, &self.name).await?;
        let (slot, _) = state.require_complete(&self.name)?;
        state.require_permission()?;
        if slot.process != Some(self.process) {
            return Err(Error::NoSlot(Obstacle::new(
                "the server has ended the stream, or the host name leads to several servers",
                "check the server's log",
            )));
        }
        self.rights.expire();
        self.decoder.forget_grants();
        self.visible = None;
        self.checked = Instant::now();
        self.report(true).await
    }

    /// Confirms the consumer's position. If nothing is pending, that includes the log of other tables.
    async fn report(&mut self, wants_reply: bool) -> Result<(), Error> {
        let confirmed = *self.confirmed.borrow_and_update();
        let position = if confirmed >= self.delivered {
            self.passed
        } else {
            confirmed
        };
        self.reported = self.reported.max(position);
        self.stream.confirm(self.reported, wants_reply).await
    }

    async fn take_message(&mut self) -> Result<(), Error> {
        let mut data = match self.stream.take()? {
            (b'd', data) => data,
            (b'c' | b'C', _) => return Err(self.stream.shuts_down()),
            (b'N', notice) => {
                // It says, for example, that the stream waits for a standby.
                warn_once(&server_error(notice)?.to_string());
                return Ok(());
            }
            _ => return Ok(()),
        };
        if data.u8()? == b'k' {
            let (position, _time, wants_reply) = (data.u64()?, data.u64()?, data.u8()?);
            self.pass(position);
            return if wants_reply == 1 {
                self.report(false).await
            } else {
                Ok(())
            };
        }
        // Two positions and a time.
        data.bytes(24)?;
        let size = data.0.len();
        let emit = |event| {
            self.batch.push((event, 0));
            self.batch_bytes += size;
        };
        match data.u8()? {
            b'B' => {
                let (commit, _time, xid) = (data.u64()?, data.u64()?, data.u32()?);
                self.decoder.begin(commit);
                self.is_in_transaction = true;
                self.wait_until_visible(xid).await?;
            }
            b'C' => {
                let end = end_of_commit(data)?;
                self.end_transaction(end);
            }
            kind @ (b'I' | b'U' | b'D') => {
                let oid = data.u32()?;
                if let Some(name) = self.decoder.ungranted(oid) {
                    let (access, chosen) = self.rights.get(&mut self.db, oid, name).await?;
                    self.decoder.grant(oid, access, chosen)?;
                }
                self.decoder.change(oid, kind == b'I', data, emit)?;
            }
            b'T' => self.decoder.truncate(data, emit)?,
            b'R' => self.rights.expire_table(self.decoder.add_relation(data)?),
            b'Y' => self.decoder.add_type(data)?,
            // The origin of a replicated transaction.
            b'O' => {}
            _ => return Err(Error::malformed()),
        }
        Ok(())
    }

    fn end_transaction(&mut self, end: u64) {
        if let Some(event) = self.decoder.commit() {
            self.batch.push((event, end));
            self.delivered = end;
        }
        self.is_in_transaction = false;
        self.pass(end);
    }

    /// Notes a position of the stream, unless it is within a transaction.
    fn pass(&mut self, position: u64) {
        if self.is_in_transaction {
            return;
        }
        self.passed = self.passed.max(position);
        if self
            .present
            .take_if(|present| *present <= self.passed)
            .is_some()
        {
            self.batch.push((SlotEvent::CaughtUp, 0));
        }
    }

    /// The stream has a commit before other sessions see it. With a synchronous standby, a failover may still undo it.
    async fn wait_until_visible(&mut self, xid: u32) -> Result<(), Error> {
        let start = Instant::now();
        let mut attempts = 0;
        while !self
            .visible
            .as_ref()
            .is_some_and(|visible| visible.sees_streamed(xid))
        {
            if attempts > Visible::EAGER_READS {
                sleep(pause(start)).await;
            }
            if self.checked.elapsed() >= CHECK {
                self.check().await?;
            }
            self.visible = Some(Visible::read(&mut self.db).await?);
            attempts += 1;
        }
        Ok(())
    }
}

fn end_of_commit(mut message: Fields<'_>) -> Result<u64, Error> {
    // Flags, and the start of the commit record.
    message.bytes(9)?;
    message.u64()
}
