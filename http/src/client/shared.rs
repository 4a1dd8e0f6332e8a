//! What a client's thread shares with its handle and its readers.

use std::sync::atomic::AtomicBool;

use kvwatch::{Hub, Selector};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::error::ClientError;
use super::session::Server;

pub(super) struct Shared {
    pub(super) server: Server,
    pub(super) runtime: Handle,
    pub(super) keys: Selector,
    pub(super) state_bytes: usize,
    /// Its sender is dropped when the client ends.
    pub(super) hub: watch::Receiver<Hub>,
    pub(super) error: Mutex<Option<ClientError>>,
    /// Whether the server can send the state of the keys.
    pub(super) has_state: AtomicBool,
}

impl Shared {
    pub(super) fn hub(&self) -> Hub {
        self.hub.borrow().clone()
    }
}
