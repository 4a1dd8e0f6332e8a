//! The requests that wait for a lock or an election, so that a server can cancel them before it stops.

use tokio::sync::watch;

use crate::error::RequestError;

/// All waiters of a server. The value says whether they are cancelled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiters(watch::Sender<bool>);

/// Held from before a waiter's key is written until the key is handed to its client, or deleted.
#[derive(Clone, Debug)]
pub(crate) struct Waiter(watch::Receiver<bool>);

impl Waiters {
    /// Adds a waiter, unless all are cancelled.
    pub(crate) fn add(&self) -> Result<Waiter, RequestError> {
        let waiter = self.0.subscribe();
        if *waiter.borrow() {
            return Err(RequestError::Stopped);
        }
        Ok(Waiter(waiter))
    }

    /// Cancels all waiters, and waits until they are dropped.
    pub(crate) async fn cancel(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }
}

impl Waiter {
    pub(crate) async fn cancelled(mut self) {
        // An error means that the services are gone, which cancels too.
        drop(self.0.wait_for(|is_cancelled| *is_cancelled).await);
    }
}
