//! The caller's end of a slot's stream.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::event::SlotEvent;
use super::monitor::SlotMonitor;
use super::outbox::Batch;
use super::session::{Options, Session};
use super::state::SlotName;
use crate::error::Error;
use crate::plan::Plan;
use crate::thread;

const WAITING_BATCHES: usize = 4;

/// One connection to a [`Slot`](crate::Slot). It holds about a megabyte of events, or a few with a state, and the slot holds the rest.
///
/// After an error, [consume](crate::Slot::consume) again. All that was not confirmed then comes again, from the start of
/// its transaction. A crash of the server can also repeat confirmed transactions.
///
/// Dropping it waits up to two seconds until the server has the last confirmation, and has freed the log before it.
pub struct Consumer {
    batches: mpsc::Receiver<Batch>,
    events: VecDeque<(SlotEvent, u64)>,
    /// The position that confirms the commits which were returned.
    returned: u64,
    confirmed: watch::Sender<u64>,
    monitor: SlotMonitor,
    is_stopping: bool,
    /// Set before the channel of batches closes, and before `Stopping`.
    error: Arc<Mutex<Option<Error>>>,
    thread: Option<JoinHandle<Result<(), Error>>>,
}

impl Consumer {
    pub(super) async fn start(plan: Plan, name: SlotName, options: Options) -> Result<Self, Error> {
        let (sender, batches) = mpsc::channel(WAITING_BATCHES);
        let (confirmed, confirmations) = watch::channel(0);
        let (report, opened) = oneshot::channel();
        let error = Arc::new(Mutex::new(None));
        let failure = Arc::clone(&error);
        let thread = thread::spawn(async move {
            let opened = tokio::select! {
                opened = Session::open(plan, name, options, confirmations) => opened,
                () = sender.closed() => return,
            };
            let mut session = match opened {
                Ok(session) => session,
                Err(error) => return drop(report.send(Err(error))),
            };
            _ = report.send(Ok(session.monitor()));
            tokio::select! {
                biased;
                () = sender.closed() => {}
                Err(error) = session.run(&sender, &failure) => {
                    failure.lock().get_or_insert(error);
                }
            }
            drop(sender);
            session.close().await;
        })?;
        let monitor = opened.await.unwrap_or(Err(Error::Stopped))?;
        Ok(Self {
            batches,
            events: VecDeque::new(),
            returned: 0,
            confirmed,
            monitor,
            is_stopping: false,
            error,
            thread: Some(thread),
        })
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// The reason why the connection has ended, as for [`consume`](crate::Slot::consume). Later calls return
    /// [`Stopped`](Error::Stopped).
    pub fn recv(&mut self) -> Result<SlotEvent, Error> {
        thread::block_on(self.recv_async(), Duration::MAX).unwrap_or(Err(Error::Stopped))
    }

    /// The async version of [`recv`](Self::recv), for any executor. Cancel safe.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn recv_async(&mut self) -> Result<SlotEvent, Error> {
        loop {
            if let Some((event, position)) = self.events.pop_front() {
                self.returned = self.returned.max(position);
                self.is_stopping = matches!(event, SlotEvent::Stopping);
                return Ok(event);
            }
            if self.is_stopping {
                self.batches.close();
            }
            // Nobody could confirm the batches that a closed connection has left.
            match self.batches.recv().await.filter(|_| self.is_connected()) {
                Some(batch) => self.events = batch.into(),
                None => return Err(self.error.lock().take().unwrap_or(Error::Stopped)),
            }
        }
    }

    /// Whether the next receive may have to wait.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Whether a confirmation can still reach the slot.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        !self.batches.is_closed()
    }

    /// Returns a handle for the metrics of this connection.
    #[must_use]
    pub fn monitor(&self) -> SlotMonitor {
        self.monitor.clone()
    }

    /// Lets the slot forget each transaction whose [`Commit`](SlotEvent::Commit) was received. It does not wait.
    pub fn confirm(&mut self) {
        self.confirm_before(u64::MAX);
    }

    /// Like [`confirm`](Self::confirm), but keeps the transaction with this `commit`, and all later ones.
    pub fn confirm_before(&mut self, commit: u64) {
        let position = self.returned.min(commit);
        self.confirmed
            .send_modify(|confirmed| *confirmed = position.max(*confirmed));
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.batches.close();
        if let Some(thread) = self.thread.take() {
            let _ended = thread.join();
        }
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").finish_non_exhaustive()
    }
}
