//! What the body of a request shares with the call that it belongs to.

use parking_lot::Mutex;
use tonic::Status;

use crate::error::RequestError;
use crate::services::partial_requests::PartialRequest;

/// The bytes that a request holds, which count until the receipt is dropped.
pub(super) struct Receipt {
    bytes: Mutex<PartialRequest>,
    /// Why the body failed. A proxy sees only a broken upstream call, which its client would retry.
    refusal: Mutex<Option<Status>>,
}

impl Receipt {
    pub(super) fn new(bytes: PartialRequest) -> Self {
        Self {
            bytes: Mutex::new(bytes),
            refusal: Mutex::new(None),
        }
    }

    /// Sets the bytes that the request holds. Fails beyond a limit.
    pub(super) fn hold(&self, bytes: usize) -> Result<(), RequestError> {
        self.bytes.lock().hold(bytes)
    }

    pub(super) fn refuse(&self, status: &Status) {
        *self.refusal.lock() = Some(status.clone());
    }

    pub(super) fn take_refusal(&self) -> Option<Status> {
        self.refusal.lock().take()
    }
}
