//! The connections of one consumer. Any error ends both.
//!
//! The ordinary connection checks the slot each second, also while the consumer takes nothing. That check replaces a
//! timeout on the stream, which may be silent for as long as the server decodes. It also ends the stream when the server
//! shuts down, which would otherwise wait for the confirmation of each commit.

mod rows;
mod schemas;

use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::source::Freshness;
use parking_lot::Mutex;
use postgres_protocol::message::frontend;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::chosen::FirstNumbers;
use super::decoder::{Decoder, Described};
use super::earlier::Answer;
use super::event::SlotEvent;
use super::load::{Load, Request};
use super::monitor::{Metrics, SlotMonitor};
use super::outbox::{Batch, Outbox};
use super::reader::Reader;
use super::record::Order;
use super::renewal::Pace;
use super::retention::{after_freeing, free_log, warn_near_limit};
use super::rights::Rights;
use super::standby;
use super::state::{SlotName, State, in_use, useless};
use crate::catalog::obstacles;
use crate::connection::open::connect;
use crate::connection::wire::{Connection, server_error};
use crate::error::{Error, Obstacle};
use crate::follow::read::read_end_of_log;
use crate::follow::slot::{flush_log, prepare};
use crate::follow::visibility::Visible;
use crate::follow::waiting::pause;
use crate::pgoutput::{Begin, Frame, Message};
use crate::plan::Plan;
use crate::warning::warn_once;

const CHECK: Duration = Duration::from_secs(1);
/// The longest wait for the server to take the last confirmation.
const FAREWELL: Duration = Duration::from_secs(2);

/// The choices of a consumer.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) wants_prev: bool,
    pub(super) page_rows: usize,
    pub(super) answers: Vec<Answer>,
    pub(super) first_numbers: FirstNumbers,
    /// The change at which an earlier consumer has stopped.
    pub(super) stopped_at: Arc<Mutex<Option<Described>>>,
}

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
    /// Whether the stream has advanced since the last check, or has had to wait for the caller.
    has_advanced: bool,
    state: State,
    /// Whether `state` was read after the last snapshot, and so shows the current transaction.
    is_state_current: bool,
    /// The commits from this position on have the schema names of `state`.
    schemas_since: u64,
    has_state: bool,
    load: Load,
    reader: Reader,
    pace: Pace,
    page_rows: usize,
    metrics: watch::Sender<Metrics>,
    stopped_at: Arc<Mutex<Option<Described>>>,
    /// The request in the current transaction.
    request: Option<Request>,
    outbox: Outbox,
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
        options: Options,
        confirmed: watch::Receiver<u64>,
    ) -> Result<Self, Error> {
        let mut db = connect(&plan.config, plan.timeout).await?;
        let state = after_freeing(&mut db, &name).await?;
        let (slot, publication) = state.require_complete(&name)?;
        warn_near_limit(&state, &name);
        state.require_permission()?;
        if let Some(process) = slot.process {
            return Err(in_use(&name, process));
        }
        let (answers, numbers) = (options.answers, options.first_numbers);
        let mut rights =
            Rights::check(&mut db, &plan, answers, numbers, publication, &name).await?;
        // Each attempt would repeat the lines before the stop which a load or a transaction keeps unconfirmed.
        let stopped_at = options.stopped_at.lock().clone();
        if let Some(table) = stopped_at.filter(|table| table.commit >= slot.confirmed) {
            let grant = rights.get(&mut db, table.oid, &table.relation.name).await?;
            table.relation.shape(&grant)?;
        }
        let present = read_end_of_log(&mut db).await?;
        flush_log(&mut db, true).await?;
        let has_state = publication.order() != Order::Never;
        let (stream, process, state) = start(&plan, &mut db, &name, has_state).await?;
        let position = state.require_complete(&name)?.0.confirmed;
        let heard = Freshness::now().with_stale_after(plan.stale_after);
        let mut session = Self {
            db,
            stream,
            name,
            process,
            rights,
            decoder: Decoder::new(options.wants_prev),
            visible: None,
            checked: Instant::now(),
            has_advanced: false,
            state,
            is_state_current: false,
            schemas_since: present,
            has_state,
            load: Load::new(position),
            reader: Reader::default(),
            pace: Pace::default(),
            page_rows: options.page_rows,
            metrics: watch::Sender::new(Metrics {
                retained_bytes: slot.retained_bytes,
                load: None,
                heard,
                standby_wait: None,
                needed_loads: Vec::new(),
            }),
            stopped_at: options.stopped_at,
            request: None,
            outbox: Outbox::default(),
            is_in_transaction: false,
            passed: position,
            delivered: 0,
            confirmed,
            reported: position,
            present: Some(present),
        };
        session.note_schemas(&[]).await?;
        session.check_loads().await?;
        Ok(session)
    }

    pub(super) fn monitor(&self) -> SlotMonitor {
        SlotMonitor(self.metrics.subscribe())
    }

    /// At a change that cannot be passed, this sets `failure`, and stays connected for the earlier transactions.
    pub(super) async fn run(
        &mut self,
        batches: &mpsc::Sender<Batch>,
        failure: &Mutex<Option<Error>>,
    ) -> Result<Infallible, Error> {
        let mut is_stopping = false;
        loop {
            while !is_stopping && !self.outbox.is_full() && self.stream.has_message()? {
                if let Some(error) = self.take_message().await? {
                    *failure.lock() = Some(error);
                    self.outbox.drop_unfinished(self.decoder.transaction.commit);
                    self.outbox.push(SlotEvent::Stopping, 0);
                    is_stopping = true;
                }
            }
            if is_stopping || self.outbox.is_full() {
                self.has_advanced = true;
                self.note_heard();
            }
            self.load.request_next(&mut self.db, &self.name).await?;
            tokio::select! {
                biased;
                () = sleep_until((self.checked + CHECK).into()) => self.check().await?,
                Ok(()) = self.confirmed.changed() => self.report(false).await?,
                permit = batches.reserve(), if !self.outbox.is_empty() => {
                    self.fill_gaps().await?;
                    permit.map_err(|_| Error::Stopped)?.send(self.outbox.take());
                }
                filled = self.stream.fill(), if !is_stopping && !self.outbox.is_full() => {
                    filled?;
                    self.note_heard();
                }
            }
        }
    }

    fn note_heard(&self) {
        self.metrics.send_if_modified(|metrics| {
            metrics.heard = Freshness::now().with_stale_after(metrics.heard.stale_after());
            // Nobody waits for a change.
            false
        });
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
            if self.present.is_none() {
                free_log(&mut self.stream, &self.name).await?;
            }
            Ok::<_, Error>(())
        };
        // At worst, the next consumer repeats some changes.
        let _unconfirmed = timeout(FAREWELL, farewell).await;
    }

    async fn read_state(&mut self) -> Result<(), Error> {
        let state = State::read(&mut self.db, &self.name).await?;
        let (slot, publication) = state.require_complete(&self.name)?;
        warn_near_limit(&state, &self.name);
        require_same_kind(&state, self.has_state)?;
        state.require_permission()?;
        if slot.process != Some(self.process) {
            return Err(Error::NoSlot(Obstacle::new(
                "the server has ended the stream, or the host name leads to several servers",
                "check the server's log",
            )));
        }
        self.metrics
            .send_modify(|metrics| metrics.retained_bytes = slot.retained_bytes);
        self.rights.expire(publication);
        self.decoder.forget_grants();
        let earlier = mem::replace(&mut self.state, state);
        self.note_schemas(earlier.members()).await?;
        self.is_state_current = true;
        self.check_loads().await
    }

    async fn check(&mut self) -> Result<(), Error> {
        self.read_state().await?;
        // A list may come and go before the next change reads the rights.
        let narrowed = &self.state.narrowed_by_lists;
        self.rights.check_lists(&mut self.db, narrowed).await?;
        self.check_standby().await?;
        self.visible = None;
        self.checked = Instant::now();
        self.report(true).await
    }

    /// Notes when a wait for a standby has begun. A standby that only lags lets the stream advance, which ends that wait.
    async fn check_standby(&mut self) -> Result<(), Error> {
        let has_advanced = mem::take(&mut self.has_advanced);
        let is_waiting = if has_advanced || !self.state.can_see_waits {
            Some(false)
        } else {
            standby::is_waiting(&mut self.db, self.process).await?
        };
        if let Some(is_waiting) = is_waiting {
            self.metrics.send_modify(|metrics| {
                let now = Freshness::now().with_stale_after(metrics.heard.stale_after());
                metrics.standby_wait = is_waiting.then(|| metrics.standby_wait.unwrap_or(now));
            });
        }
        Ok(())
    }

    /// Confirms the consumer's position. If nothing is pending, that includes the log of other tables.
    async fn report(&mut self, wants_reply: bool) -> Result<(), Error> {
        let confirmed = *self.confirmed.borrow_and_update();
        let position = if confirmed >= self.delivered {
            self.passed
        } else {
            confirmed
        };
        let position = position.min(self.load.note_confirmation(confirmed));
        self.reported = self.reported.max(position);
        self.stream.confirm(self.reported, wants_reply).await
    }

    /// Returns the reason if the message is a change that cannot be passed.
    async fn take_message(&mut self) -> Result<Option<Error>, Error> {
        let taken = self.stream.take();
        let data = match taken.map_err(|error| explain(&self.name, error))? {
            (b'd', data) => data,
            (b'c' | b'C', _) => return Err(self.stream.shuts_down()),
            (b'N', notice) => {
                // It says, for example, that the stream waits for a standby.
                warn_once(&server_error(notice)?.to_string());
                return Ok(None);
            }
            _ => return Ok(None),
        };
        let data = match Frame::parse(data)? {
            Frame::Data(data) => data,
            Frame::Keepalive {
                position,
                wants_reply,
            } => {
                self.pass(position);
                if wants_reply {
                    self.report(false).await?;
                }
                return Ok(None);
            }
        };
        self.has_advanced = true;
        let size = data.0.len();
        match Message::parse(data, false)?.0 {
            Message::Begin(begin) => self.begin_transaction(begin).await?,
            Message::Commit { end, .. } => self.end_transaction(end).await?,
            Message::Change(change) => {
                let oid = change.oid;
                if let Some(name) = self.decoder.ungranted(oid) {
                    let grant = self.rights.get(&mut self.db, oid, name).await?;
                    if let Err(error) = self.decoder.grant(oid, &grant) {
                        *self.stopped_at.lock() = self.decoder.describe(oid);
                        return Ok(Some(error));
                    }
                }
                let push = |event| self.outbox.push(event, size);
                let incomplete = self.decoder.change(change, push)?;
                if let Some(key) = incomplete.filter(|_| self.has_state) {
                    self.outbox
                        .push_gap(oid, self.decoder.transaction.commit, key);
                }
            }
            Message::Truncate(oids) => {
                for oid in oids {
                    self.outbox.push(self.decoder.truncate(oid)?, size);
                }
            }
            Message::Relation(relation) => {
                let oid = relation.oid;
                self.decoder.add_relation(&relation);
                self.rights.note_description(oid);
                self.check_description(oid).await?;
            }
            Message::Type { oid, builtin } => self.decoder.add_type(oid, builtin),
            Message::Emitted {
                position,
                prefix,
                content,
            } if self.is_in_transaction && prefix == self.name.publication().as_bytes() => {
                let request = Request::parse(content);
                self.note_request(request, position).await?;
            }
            Message::Emitted { .. } | Message::Origin => {}
            _ => return Err(Error::malformed()),
        }
        Ok(None)
    }

    async fn begin_transaction(&mut self, begin: Begin) -> Result<(), Error> {
        let previous = self.decoder.transaction.commit;
        self.decoder.begin(begin);
        self.is_in_transaction = true;
        if previous < self.schemas_since {
            self.correct_schemas();
        }
        self.wait_until_visible(begin.xid).await
    }

    async fn end_transaction(&mut self, end: u64) -> Result<(), Error> {
        let ends_page = self.request.is_some();
        if let Some(request) = self.request.take() {
            self.push_page(request, end).await?;
        }
        if ends_page || self.decoder.count > 0 {
            let Begin { commit, time, .. } = self.decoder.transaction;
            self.outbox.push_commit(
                SlotEvent::Commit {
                    commit,
                    time,
                    ends_page,
                },
                end,
            );
            self.delivered = end;
        }
        self.is_in_transaction = false;
        self.pass(end);
        Ok(())
    }

    /// Notes a position of the stream, unless it is within a transaction.
    fn pass(&mut self, position: u64) {
        if self.is_in_transaction {
            return;
        }
        self.has_advanced |= position > self.passed;
        self.passed = self.passed.max(position);
        if self
            .present
            .take_if(|present| *present <= self.passed && !self.load.is_open())
            .is_some()
        {
            self.outbox.push(SlotEvent::CaughtUp, 0);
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
            self.rights.note_snapshot();
            self.is_state_current = false;
            attempts += 1;
        }
        Ok(())
    }
}

/// Starts the stream. Returns it with the server's process, and with the state from after that start.
async fn start(
    plan: &Plan,
    db: &mut Connection,
    name: &SlotName,
    has_state: bool,
) -> Result<(Connection, u32, State), Error> {
    let prepared = prepare(&plan.config, db).await;
    let (mut stream, process) =
        prepared.map_err(|error| obstacles::no_slot(error, &plan.config.user))?;
    let start = format!(
        "START_REPLICATION SLOT \"{name}\" LOGICAL 0/0 (proto_version '1', publication_names '{}', messages '{has_state}')",
        name.publication()
    );
    let started = stream.execute(&start).await;
    // Another consumer may have come or gone since the first read, and the catalog explains a failure best.
    let state = State::read(db, name).await?;
    let (slot, _) = state.require_complete(name)?;
    if let Some(other) = slot.process.filter(|other| *other != process) {
        return Err(in_use(name, other));
    }
    started?;
    require_same_kind(&state, has_state)?;
    Ok((stream, process, state))
}

/// A stream without messages would confirm past a load.
fn require_same_kind(state: &State, has_state: bool) -> Result<(), Error> {
    if has_state == (state.order() == Order::Never) {
        return Err(Error::NoSlot(Obstacle::new(
            "`install` has given the slot a state, or has taken it away",
            "consume it again",
        )));
    }
    Ok(())
}

/// Explains the errors of the stream that no retry heals.
fn explain(name: &SlotName, error: Error) -> Error {
    match error.code() {
        "42704" => useless(
            name,
            &format!("its publication was missing for a while ({error})"),
        ),
        "22P05" | "22021" => useless(
            name,
            &format!("the server cannot send its next change ({error})"),
        ),
        _ => error,
    }
}
