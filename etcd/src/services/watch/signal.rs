//! A rare event that a busy stream waits for.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::task::{Context, Poll, Wake, Waker};

use super::host::BoxFuture;

/// Polls its future only after a wake. Each poll takes a lock that the streams share, and a stream checks for every response.
pub(super) struct Signal<T> {
    future: Option<BoxFuture<T>>,
    relay: Option<Arc<Relay>>,
}

struct Relay {
    task: Waker,
    is_woken: AtomicBool,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        // Pairs with the load in `take`, which the woken task runs.
        self.is_woken.store(true, Release);
        self.task.wake_by_ref();
    }
}

impl<T> Signal<T> {
    pub(super) fn new(future: Option<BoxFuture<T>>) -> Self {
        Self {
            future,
            relay: None,
        }
    }

    /// Returns the future's output once. Until then, it registers the task.
    pub(super) fn take(&mut self, cx: &Context<'_>) -> Option<T> {
        let future = self.future.as_mut()?;
        if let Some(relay) = &self.relay
            && !relay.is_woken.load(Acquire)
            && relay.task.will_wake(cx.waker())
        {
            return None;
        }
        let relay = self.relay.insert(Arc::new(Relay {
            task: cx.waker().clone(),
            is_woken: AtomicBool::new(false),
        }));
        let waker = Waker::from(Arc::clone(relay));
        let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) else {
            return None;
        };
        self.future = None;
        Some(output)
    }
}
