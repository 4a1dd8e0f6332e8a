//! Limits on open watch streams and watches, in total and per connection.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::partial_requests::PartialRequests;
use crate::error::RequestError;
use crate::limits::{KEYS_ALWAYS_TAKEN, Limits, WatchNumber};
use crate::rules::AnswerQuota;

/// Counts what a server holds for its clients.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    watches: AtomicUsize,
    streams: Mutex<Streams>,
    pub(crate) partial_requests: Arc<PartialRequests>,
    pub(crate) answers: Arc<AnswerQuota>,
    /// The least disk space that the quota has seen since the start, or since its last alarm. 0: unknown.
    pub(super) store_allocated: AtomicU64,
}

#[derive(Debug, Default)]
struct Streams {
    total: usize,
    /// By the peer's address and port, which identify a connection.
    by_peer: HashMap<SocketAddr, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    streams: usize,
    watches: usize,
}

/// The place of one stream and of its watches in the quota, returned on drop.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    quota: Arc<Quota>,
    /// `None` if the transport has no addresses: then only the total is limited.
    peer: Option<SocketAddr>,
    watches: usize,
}

impl Quota {
    /// Counts one more stream.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        peer: Option<SocketAddr>,
        limits: &Limits,
    ) -> Result<StreamPermit, RequestError> {
        let mut streams = self.streams.lock();
        let of_peer = peer.and_then(|peer| streams.by_peer.get(&peer));
        if streams.total >= limits.streams
            || of_peer.map_or(0, |peer| peer.streams) >= limits.streams_per_connection
        {
            return Err(RequestError::TooManyStreams);
        }
        streams.total += 1;
        if let Some(peer) = peer {
            streams.by_peer.entry(peer).or_default().streams += 1;
        }
        Ok(StreamPermit {
            quota: Arc::clone(self),
            peer,
            watches: 0,
        })
    }
}

impl StreamPermit {
    /// Counts one more watch of this stream, whose keys have so many bytes. Returns the bytes of events
    /// that may wait for it.
    pub(crate) fn add_watch(
        &mut self,
        limits: &Limits,
        key_bytes: usize,
    ) -> Result<usize, RequestError> {
        if self.watches >= limits.watches_per_stream {
            return Err(RequestError::TooManyWatches);
        }
        let others = self.quota.watches.fetch_add(1, Ordering::Relaxed);
        self.watches += 1;
        let on_connection = self
            .count_on_connection(|watches| *watches += 1)
            .unwrap_or(self.watches);
        let reserve = if on_connection <= limits.watches_in_reserve {
            limits.watches_in_reserve
        } else {
            0
        };
        if others >= limits.watches.saturating_add(reserve) {
            self.remove_watch();
            return Err(RequestError::ServerFull);
        }
        let waiting_bytes = limits.watch_bytes(WatchNumber {
            on_stream: self.watches,
            on_connection,
            in_total: others + 1,
        });
        if key_bytes > waiting_bytes.max(KEYS_ALWAYS_TAKEN) {
            self.remove_watch();
            return Err(RequestError::RequestTooLarge);
        }
        Ok(waiting_bytes)
    }

    pub(crate) fn remove_watch(&mut self) {
        self.watches -= 1;
        self.quota.watches.fetch_sub(1, Ordering::Relaxed);
        self.count_on_connection(|watches| *watches -= 1);
    }

    /// Changes the number of the connection's watches, and returns it.
    fn count_on_connection(&self, change: impl FnOnce(&mut usize)) -> Option<usize> {
        let mut streams = self.quota.streams.lock();
        let watches = &mut streams.by_peer.get_mut(&self.peer?)?.watches;
        change(watches);
        Some(*watches)
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.quota
            .watches
            .fetch_sub(self.watches, Ordering::Relaxed);
        let mut streams = self.quota.streams.lock();
        streams.total -= 1;
        if let Some(address) = self.peer
            && let Some(peer) = streams.by_peer.get_mut(&address)
        {
            peer.streams -= 1;
            peer.watches -= self.watches;
            if peer.streams == 0 {
                streams.by_peer.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_connections_get_the_reserve() {
        for watches_in_reserve in [0, 10] {
            let limits = Limits {
                watches: 100,
                watches_in_reserve,
                ..Limits::default()
            };
            let quota = Arc::new(Quota::default());
            let peers = [1, 1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            let mut streams = peers.map(|peer| quota.acquire(Some(peer), &limits).unwrap());
            let admitted = streams.each_mut().map(|stream| {
                (0..200)
                    .filter(|_| stream.add_watch(&limits, 1).is_ok())
                    .count()
            });
            assert_eq!(admitted, [100, 0, watches_in_reserve, 0]);
        }
    }

    /// Watches of one connection share its bytes, whichever stream they are on.
    #[test]
    fn each_further_watch_of_a_connection_gets_fewer_bytes() {
        let limits = Limits::default();
        let quota = Arc::new(Quota::default());
        let stream = |port| {
            let peer = SocketAddr::from(([127, 0, 0, 1], port));
            quota.acquire(Some(peer), &limits).unwrap()
        };
        let mut streams: Vec<_> = (0..10).map(|_| stream(1)).collect();
        let mut add = |nth: usize| streams[nth].add_watch(&limits, 1).unwrap();
        let parts: Vec<_> = (0..10).map(&mut add).collect();
        assert!(parts.is_sorted_by(|one, next| one > next), "{parts:?}");
        assert!(stream(2).add_watch(&limits, 1).unwrap() > parts[9]);
        streams[0].remove_watch();
        assert_eq!(streams[1].add_watch(&limits, 1).unwrap(), parts[9]);
        drop(streams);
        assert_eq!(stream(1).add_watch(&limits, 1).unwrap(), parts[0]);
        assert_eq!(quota.watches.load(Ordering::Relaxed), 0);
        let streams = quota.streams.lock();
        assert!(streams.total == 0 && streams.by_peer.is_empty());
    }
}
