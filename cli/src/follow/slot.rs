//! `--slot`: one connection after the other to a permanent slot of PostgreSQL.

use std::mem;
use std::time::{Duration, Instant};

use kvwatch::Backoff;
use kvwatch_postgres::{Consumer, Error as PostgresError, Slot};
use tokio::time::sleep;

use crate::args::typos::hide_secrets;
use crate::args::{Follow, Keys, connection};
use crate::database::postgres::{SLOT_IS_FOR_POSTGRES, explain};
use crate::database::slot_choice::choose_columns;
use crate::error::Error;
use crate::os::systemd;
use crate::terminal::{notify, say};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// A connection that has lasted this long resets the backoff.
const LASTING: Duration = Duration::from_secs(5);

/// The time that `--once` gives an earlier consumer to leave the slot.
const HANDOVER: Duration = Duration::from_secs(5);

const NO_STATE: &str =
    "a consumer keeps no current rows. To load them, give --state to `kvwatch install`";
const NO_COPY: &str = "that needs a copy of the rows, which a slot does not have";
const ALL_TABLES: &str =
    "a consumer gets all tables of its slot, and `install --slot` chooses them";

pub(crate) struct SlotSource<'a> {
    name: &'a str,
    connection: &'a str,
    keys: &'a Keys,
    earlier: &'a [String],
    wants_prev: bool,
    /// Replaces the default size of a load's pages.
    pub(crate) page_rows: Option<usize>,
    is_once: bool,
    /// Kept across connections, because it knows which columns the first one has chosen, and a change that they could not pass.
    slot: Option<Slot>,
    has_connected: bool,
    /// The failures since the last connection that has lasted.
    failures: u32,
    connected_at: Instant,
    /// The last reason for a wait that the user was told.
    said: String,
}

impl<'a> SlotSource<'a> {
    /// Refuses the flags that do not fit. `state_flag` is one of the command's own.
    pub(crate) fn new(
        flags: &'a Follow,
        name: &'a str,
        is_once: bool,
        state_flag: Option<&str>,
    ) -> Result<Self, Error> {
        let keys = &flags.keys;
        let misfits = [
            (
                state_flag.is_some(),
                state_flag.unwrap_or_default(),
                NO_STATE,
            ),
            (flags.state, "--state", NO_STATE),
            (
                flags.position.is_some(),
                "--position",
                "the slot itself is the position",
            ),
            (!keys.conditions.is_empty(), "--where", NO_COPY),
            (!keys.key_columns.is_empty(), "--key", NO_COPY),
            (
                keys.max_size.is_some(),
                "--max-size",
                "a slot keeps no rows in memory",
            ),
            (keys.stale_after.is_some(), "--stale-after", NO_COPY),
            (!keys.tables.is_empty(), "--table", ALL_TABLES),
            (!keys.prefixes.is_empty(), "--prefix", ALL_TABLES),
        ];
        if let Some((_, flag, reason)) = misfits.into_iter().find(|(is_set, ..)| *is_set) {
            return Err(format!("leave out {flag} with --slot: {reason}").into());
        }
        Ok(Self {
            name,
            connection: connection(&keys.source).ok_or(SLOT_IS_FOR_POSTGRES)?,
            keys,
            earlier: &flags.earlier,
            wants_prev: flags.prev,
            page_rows: None,
            is_once,
            slot: None,
            has_connected: false,
            failures: 0,
            connected_at: Instant::now(),
            said: String::new(),
        })
    }

    /// Connects. It waits as a spare, and after the first connection or with `--wait-for-source` also for an outage.
    pub(crate) async fn connect(
        &mut self,
        on_failure: impl Fn(&PostgresError),
    ) -> Result<Consumer, Error> {
        let began = Instant::now();
        loop {
            if self.failures > 0 {
                sleep(BACKOFF.delay(self.failures)).await;
            }
            let slot = self
                .slot
                .take()
                .map_or_else(|| self.choose(), |slot| Ok(Ok(slot)))?;
            let consumed = match slot {
                Ok(slot) => self.slot.insert(slot).consume_async().await,
                Err(error) => Err(error),
            };
            let error = match consumed {
                Ok(consumer) => {
                    self.note_connection();
                    return Ok(consumer);
                }
                Err(error) => error,
            };
            on_failure(&error);
            let waits = match error {
                PostgresError::SlotInUse { .. } if self.is_once => began.elapsed() < HANDOVER,
                PostgresError::SlotInUse { .. } => {
                    // A spare has started as far as it can.
                    self.has_connected = true;
                    systemd::notify_ready();
                    true
                }
                _ => self.keys.wait_for_source || self.has_connected,
            };
            self.note_failure(error, waits)?;
        }
    }

    /// Notes why a consumer has ended. Fails if no other may follow.
    pub(crate) fn note_end(&mut self, error: PostgresError) -> Result<(), Error> {
        // A change that fails each stream must not make the server decode without a pause.
        if self.connected_at.elapsed() > LASTING {
            self.failures = 0;
        }
        self.note_failure(error, !self.is_once)
    }

    fn note_connection(&mut self) {
        if !self.is_once {
            notify(format_args!("watching slot {}", self.name));
        }
        systemd::notify_ready();
        self.has_connected = true;
        self.connected_at = Instant::now();
        self.said.clear();
    }

    fn note_failure(&mut self, error: PostgresError, waits: bool) -> Result<(), Error> {
        if !waits
            || matches!(
                error,
                PostgresError::Missed { .. } | PostgresError::Invalid { .. }
            )
        {
            return Err(explain(error));
        }
        self.failures = self.failures.saturating_add(1);
        if mem::replace(&mut self.said, error.to_string()) != self.said {
            say(format_args!("waiting, because {}", hide_secrets(&error)));
        }
        Ok(())
    }

    /// Applies the flags. The inner error may pass.
    fn choose(&self) -> Result<Result<Slot, PostgresError>, Error> {
        let watched = match choose_columns(self.connection, self.name, &self.keys.columns)? {
            Ok(watched) => watched,
            Err(error) => return Ok(Err(error)),
        };
        let mut slot = watched.slot(self.name).map_err(explain)?;
        for answer in self.earlier {
            slot = slot.earlier(answer).map_err(explain)?;
        }
        let slot = self.page_rows.into_iter().fold(slot, Slot::page_rows);
        Ok(Ok(slot.prev_values(self.wants_prev)))
    }
}
