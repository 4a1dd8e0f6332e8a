//! A map of tokio channels, to which the writer sends by itself.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use foldhash::HashMap;
use tokio::sync::mpsc;

use super::names;
use crate::events::Event;
use crate::peer::{Hub, Input, Output, Peer, Setup, Watch};

/// The map. It supports only exact watches, and a slow watcher's channel grows without a bound.
#[derive(Debug)]
pub struct Direct;

/// The channels of each key's watchers.
#[derive(Debug, Default)]
pub struct Channels {
    by_key: RwLock<HashMap<Bytes, Vec<Channel>>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct Channel {
    id: u64,
    sender: mpsc::UnboundedSender<Event>,
}

/// A watcher, which leaves the map when it is dropped.
#[derive(Debug)]
pub struct Receiver {
    events: mpsc::UnboundedReceiver<Event>,
    channels: Arc<Channels>,
    key: Bytes,
    id: u64,
}

impl Peer for Direct {
    type Input = Arc<Channels>;
    type Hub = Arc<Channels>;
    type Output = Receiver;

    fn name(&self) -> &'static str {
        names::DIRECT
    }

    fn start(&self, _setup: &Setup) -> (Self::Input, Self::Hub) {
        let channels = Arc::new(Channels::default());
        (Arc::clone(&channels), channels)
    }
}

impl Channels {
    /// Takes the lock once for all events.
    #[inline]
    fn send(&self, events: impl IntoIterator<Item = Event>) {
        let by_key = self.by_key.read().expect("no holder panics");
        for event in events {
            let channels = by_key.get(&event.key);
            let Some((last, others)) = channels.and_then(|all| all.split_last()) else {
                continue;
            };
            // A send cannot fail, because a watcher leaves the map before it drops its channel.
            for channel in others {
                _ = channel.sender.send(event.clone());
            }
            _ = last.sender.send(event);
        }
    }
}

impl Input for Arc<Channels> {
    #[inline]
    fn publish(&mut self, event: Event) {
        self.send([event]);
    }

    async fn apply(&mut self, events: impl Iterator<Item = Event> + Send) {
        self.send(events);
    }

    fn publish_chunk(&mut self, events: &mut Vec<Event>) {
        self.send(events.drain(..));
    }

    fn finish(self) {
        self.by_key.write().expect("no holder panics").clear();
    }
}

impl Hub for Arc<Channels> {
    type Output = Receiver;

    fn watch(&self, watch: Watch) -> Receiver {
        let Watch::Exact(key) = watch else {
            panic!("direct channels support only exact watches");
        };
        let (sender, events) = mpsc::unbounded_channel();
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut by_key = self.by_key.write().expect("no holder panics");
        let channels = by_key.entry(key.clone()).or_default();
        channels.push(Channel { id, sender });
        Receiver {
            events,
            channels: Arc::clone(self),
            key,
            id,
        }
    }
}

impl Output for Receiver {
    fn try_recv(&mut self) -> Option<u64> {
        Output::try_recv(&mut self.events)
    }

    fn recv(&mut self) -> u64 {
        Output::recv(&mut self.events)
    }

    async fn recv_async(&mut self) -> u64 {
        self.events.recv_async().await
    }

    async fn recv_lossy(&mut self) -> Option<u64> {
        self.events.recv_lossy().await
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let mut by_key = self.channels.by_key.write().expect("no holder panics");
        let Some(channels) = by_key.get_mut(&self.key) else {
            return;
        };
        channels.retain(|channel| channel.id != self.id);
        if channels.is_empty() {
            by_key.remove(&self.key);
        }
    }
}
