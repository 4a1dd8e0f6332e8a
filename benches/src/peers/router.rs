//! A watch engine on tokio's channels: a broadcast to one task, which forwards to a channel per watcher.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use foldhash::HashMap;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc::{self, error::TryRecvError};

use super::names;
use crate::events::Event;
use crate::peer::{Hub, Output, Peer, Setup, Watch};

/// The router. It supports only exact watches, and never removes them.
#[derive(Debug)]
pub struct Router;

/// The channels of each key's watchers.
#[derive(Clone, Debug, Default)]
pub struct Routes(Arc<Mutex<HashMap<Bytes, Vec<mpsc::UnboundedSender<Event>>>>>);

impl Peer for Router {
    type Input = broadcast::Sender<Event>;
    type Hub = Routes;
    type Output = mpsc::UnboundedReceiver<Event>;

    fn name(&self) -> &'static str {
        names::ROUTER
    }

    fn start(&self, setup: &Setup) -> (Self::Input, Routes) {
        let (sender, receiver) = broadcast::channel(setup.capacity);
        let routes = Routes::default();
        setup.runtime.spawn(routes.clone().forward(receiver));
        (sender, routes)
    }
}

impl Routes {
    async fn forward(self, mut receiver: broadcast::Receiver<Event>) {
        loop {
            let event = match receiver.recv().await {
                Ok(event) => event,
                Err(RecvError::Closed) => return,
                // As in d-engine, no watcher learns of the loss.
                Err(RecvError::Lagged(_)) => continue,
            };
            // The lock is uncontended: watchers register before the clock starts.
            let routes = self.0.lock().expect("no holder panics");
            for watcher in routes.get(&event.key).into_iter().flatten() {
                // Fails only if the watcher was dropped.
                _ = watcher.send(event.clone());
            }
        }
    }
}

impl Hub for Routes {
    type Output = mpsc::UnboundedReceiver<Event>;

    fn watch(&self, watch: Watch) -> Self::Output {
        let Watch::Exact(key) = watch else {
            panic!("the router supports only exact watches");
        };
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut routes = self.0.lock().expect("no holder panics");
        routes.entry(key).or_default().push(sender);
        receiver
    }
}

impl Output for mpsc::UnboundedReceiver<Event> {
    fn try_recv(&mut self) -> Option<u64> {
        match Self::try_recv(self) {
            Ok(event) => Some(event.seq),
            Err(TryRecvError::Empty) => None,
            Err(lost) => panic!("{lost}"),
        }
    }

    fn recv(&mut self) -> u64 {
        self.blocking_recv().expect("the sender lives").seq
    }

    async fn recv_async(&mut self) -> u64 {
        Self::recv(self).await.expect("the sender lives").seq
    }

    async fn recv_lossy(&mut self) -> Option<u64> {
        Some(Self::recv(self).await?.seq)
    }
}
