//! A map of unbounded channels, to which the writer sends by itself.

use std::marker::PhantomData;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use foldhash::HashMap;
use tokio::sync::mpsc;

use crate::events::Event;
use crate::peer::{Hub, Input, Output, Peer, Setup, Watch};

/// The sending end of an unbounded channel.
pub trait Unbounded: Send + Sync + Sized + 'static {
    type Receiver: Output;

    fn channel() -> (Self, Self::Receiver);

    /// Cannot fail, because a watcher leaves the map before it drops its channel.
    fn push(&self, event: Event);
}

impl Unbounded for mpsc::UnboundedSender<Event> {
    type Receiver = mpsc::UnboundedReceiver<Event>;

    fn channel() -> (Self, Self::Receiver) {
        mpsc::unbounded_channel()
    }

    #[inline]
    fn push(&self, event: Event) {
        _ = self.send(event);
    }
}

impl Unbounded for crossbeam_channel::Sender<Event> {
    type Receiver = crossbeam_channel::Receiver<Event>;

    fn channel() -> (Self, Self::Receiver) {
        crossbeam_channel::unbounded()
    }

    #[inline]
    fn push(&self, event: Event) {
        _ = self.send(event);
    }
}

impl Unbounded for async_channel::Sender<Event> {
    type Receiver = async_channel::Receiver<Event>;

    fn channel() -> (Self, Self::Receiver) {
        async_channel::unbounded()
    }

    #[inline]
    fn push(&self, event: Event) {
        _ = self.try_send(event);
    }
}

impl Output for async_channel::Receiver<Event> {
    fn try_recv(&mut self) -> Option<u64> {
        Some(Self::try_recv(self).ok()?.seq)
    }

    async fn recv_lossy(&mut self) -> Option<u64> {
        Some(Self::recv(self).await.ok()?.seq)
    }
}

/// The map, with channels whose sending end is `S`. It supports only exact watches, and a slow watcher's channel grows
/// without a bound.
#[derive(Debug)]
pub struct Direct<S> {
    name: &'static str,
    sender: PhantomData<S>,
}

impl<S> Direct<S> {
    pub(super) fn named(name: &'static str) -> Self {
        Self {
            name,
            sender: PhantomData,
        }
    }
}

/// The channels of each key's watchers.
#[derive(Debug)]
pub struct Channels<S> {
    by_key: RwLock<HashMap<Bytes, Vec<Channel<S>>>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct Channel<S> {
    id: u64,
    sender: S,
}

/// A watcher, which leaves the map when it is dropped.
#[derive(Debug)]
pub struct Receiver<S: Unbounded> {
    events: S::Receiver,
    channels: Arc<Channels<S>>,
    key: Bytes,
    id: u64,
}

impl<S: Unbounded> Peer for Direct<S> {
    type Input = Arc<Channels<S>>;
    type Hub = Arc<Channels<S>>;
    type Output = Receiver<S>;

    fn name(&self) -> &'static str {
        self.name
    }

    fn start(&self, _setup: &Setup) -> (Self::Input, Self::Hub) {
        let channels = Arc::new(Channels {
            by_key: RwLock::default(),
            next_id: AtomicU64::new(0),
        });
        (Arc::clone(&channels), channels)
    }
}

impl<S: Unbounded> Channels<S> {
    /// Takes the lock once for all events.
    #[inline]
    fn send(&self, events: impl IntoIterator<Item = Event>) {
        let by_key = self.by_key.read().expect("no holder panics");
        for event in events {
            let channels = by_key.get(&event.key);
            let Some((last, others)) = channels.and_then(|all| all.split_last()) else {
                continue;
            };
            for channel in others {
                channel.sender.push(event.clone());
            }
            last.sender.push(event);
        }
    }
}

impl<S: Unbounded> Input for Arc<Channels<S>> {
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

impl<S: Unbounded> Hub for Arc<Channels<S>> {
    type Output = Receiver<S>;

    fn watch(&self, watch: Watch) -> Receiver<S> {
        let Watch::Exact(key) = watch else {
            panic!("direct channels support only exact watches");
        };
        let (sender, events) = S::channel();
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

impl<S: Unbounded> Output for Receiver<S> {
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

    fn recv_lossy_blocking(&mut self) -> Option<u64> {
        self.events.recv_lossy_blocking()
    }
}

impl<S: Unbounded> Drop for Receiver<S> {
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
