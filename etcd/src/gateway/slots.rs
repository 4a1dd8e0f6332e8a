//! The limit on open HTTP/1.1 requests from one IP address.
//!
//! HTTP/2 limits the requests of each connection. An HTTP/1.1 client opens a connection for each request, so its
//! address takes the place of the connection.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The slots of all addresses that have a request.
#[derive(Debug)]
pub(super) struct Slots {
    per_address: usize,
    clients: Mutex<HashMap<IpAddr, Client>>,
}

#[derive(Debug)]
struct Client {
    /// The requests that hold a slot, or wait for one.
    requests: usize,
    free: Arc<Semaphore>,
}

/// The slot of one request, freed on drop.
#[derive(Debug)]
pub(super) struct Slot {
    slots: Arc<Slots>,
    address: IpAddr,
    permit: Option<OwnedSemaphorePermit>,
}

impl Slots {
    pub(super) fn new(per_address: usize) -> Self {
        Self {
            per_address: per_address.clamp(1, Semaphore::MAX_PERMITS),
            clients: Mutex::default(),
        }
    }

    /// Waits for a free slot of this address. Cancel safe.
    pub(super) async fn take(self: Arc<Self>, address: IpAddr) -> Slot {
        let free = {
            let mut clients = self.clients.lock();
            let client = clients.entry(address).or_insert_with(|| Client {
                requests: 0,
                free: Arc::new(Semaphore::new(self.per_address)),
            });
            client.requests += 1;
            Arc::clone(&client.free)
        };
        let mut slot = Slot {
            slots: self,
            address,
            permit: None,
        };
        // Nobody closes the semaphore.
        slot.permit = free.acquire_owned().await.ok();
        slot
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Entry::Occupied(mut client) = self.slots.clients.lock().entry(self.address) {
            client.get_mut().requests -= 1;
            if client.get().requests == 0 {
                client.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn each_address_has_its_own_slots() {
        let slots = Arc::new(Slots::new(1));
        let take = |host| Arc::clone(&slots).take([127, 0, 0, host].into());
        let first = take(1).now_or_never().unwrap();
        assert!(take(1).now_or_never().is_none());
        assert!(take(2).now_or_never().is_some());
        drop(first);
        assert!(take(1).now_or_never().is_some());
        assert!(slots.clients.lock().is_empty());
    }
}
