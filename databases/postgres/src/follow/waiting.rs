//! The waits for other sessions' transactions, which delay a new slot without a limit.

use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::polling::Poller;
use super::round::{REPORT_AFTER, Round};
use super::state::State;
use super::writers::Writers;
use crate::catalog::PREAMBLE;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};

const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// The pause between two checks, which grows with the wait so far.
pub(crate) fn pause(start: Instant) -> Duration {
    (start.elapsed() / 4).clamp(Duration::from_millis(1), LONGEST_PAUSE)
}

/// Waits until the transactions that run now have ended.
pub(crate) async fn wait_for_writers(connection: &mut Connection) -> Result<(), Error> {
    let start = Instant::now();
    let mut writers = Writers::now(connection).await?;
    while writers.oldest().is_some() {
        sleep(pause(start)).await;
        writers.refresh(connection).await?;
    }
    Ok(())
}

/// A round on its way to a slot. It polls meanwhile if it can, and otherwise reports the wait.
///
/// The slot keeps its progress during the polls. Starting over would never succeed where long transactions overlap.
pub(super) struct Waiting<'a> {
    pub(super) db: &'a mut Connection,
    pub(super) round: &'a Round,
    pub(super) state: &'a mut State,
    poller: Option<&'a mut Poller>,
    /// The start of the first wait, and then the time of the last check.
    checked: Option<Instant>,
    /// The processes that have blocked the last check that found any.
    blockers: Option<String>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(
        db: &'a mut Connection,
        round: &'a Round,
        state: &'a mut State,
        poller: Option<&'a mut Poller>,
    ) -> Self {
        let poller = poller.filter(|_| state.exceeds_polling.as_ref() != Some(&round.holds));
        Self {
            db,
            round,
            state,
            poller,
            checked: None,
            blockers: None,
        }
    }

    /// Waits until the transactions that run now have ended.
    pub(super) async fn wait_for_writers(&mut self) -> Result<(), Error> {
        let start = Instant::now();
        let mut writers = Writers::now(self.db).await?;
        while let Some(process) = writers.oldest() {
            // A transaction that was seen only once may be a short one.
            let is_lasting = start.elapsed() > LONGEST_PAUSE;
            self.meanwhile(Some(process).filter(|_| is_lasting)).await?;
            sleep(pause(start)).await;
            writers.refresh(self.db).await?;
        }
        Ok(())
    }

    /// Awaits the work of a server process, which times out only while no other process blocks it.
    pub(super) async fn supervise<T>(
        &mut self,
        work: impl Future<Output = T>,
        process: u32,
    ) -> Result<T, Error> {
        let mut work = pin!(work);
        let mut unblocked = Instant::now();
        let sql = format!("{PREAMBLE} SELECT array_to_string(pg_blocking_pids({process}), ', ')");
        loop {
            if let Ok(done) = timeout(LONGEST_PAUSE, &mut work).await {
                return Ok(done);
            }
            let [blockers] = self.db.query_one(&sql).await?;
            if !blockers.is_empty() {
                self.meanwhile(Some(&blockers)).await?;
                unblocked = Instant::now();
            } else if unblocked.elapsed() > self.db.timeout {
                return Err(self.db.silent());
            } else {
                self.meanwhile(None).await?;
            }
        }
    }

    /// Runs the check and the poll that are due. Neither is due in the first second, so a short wait changes no mode.
    async fn meanwhile(&mut self, blockers: Option<&str>) -> Result<(), Error> {
        if self.checked.get_or_insert_with(Instant::now).elapsed() > REPORT_AFTER {
            self.round.check(self.db).await?;
            self.checked = Some(Instant::now());
            if let Some(blockers) = blockers {
                self.blockers = Some(blockers.to_owned());
            }
        }
        let Some(blockers) = &self.blockers else {
            return Ok(());
        };
        let views = "see pg_stat_activity, and pg_prepared_xacts for process 0";
        let Some(poller) = &mut self.poller else {
            let remedy = if self.state.exceeds_polling.is_some() {
                ". To poll meanwhile, raise the size limit (`--max-size`)"
            } else {
                ""
            };
            self.state.report(&format!(
                "waiting until an open transaction ends, in process {blockers}: {views}{remedy}"
            ));
            return Ok(());
        };
        if !poller.is_due(self.state) {
            return Ok(());
        }
        let obstacle = Obstacle::new(
            format!("a new slot waits for an open transaction in process {blockers}"),
            format!("wait for it or end it ({views})"),
        );
        match poller
            .poll(self.db, self.round, &obstacle, self.state)
            .await
        {
            Ok(true) => Ok(()),
            Ok(false) => Err(Error::schema_changed()),
            // The rows may still fit a slot's limit. The failed read has left the connection unusable.
            Err(Error::TooLarge { .. }) => {
                self.state.exceeds_polling = Some(self.round.holds.clone());
                Err(Error::reloading(
                    "the rows are too large to poll until there is a slot",
                ))
            }
            Err(error) => Err(error),
        }
    }
}
