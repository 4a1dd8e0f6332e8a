//! Waiting until no watcher is left.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::engine::Engine;
use crate::sync::wait::WakerListener;

/// A future that completes when no watcher is registered. Returned by
/// [`Hub::unwatched`](crate::Hub::unwatched).
///
/// It also completes when the engine ends, because that ends every watcher. It works on any executor.
///
/// Cancel safe: dropping it only ends the wait.
///
/// ```
/// # use kvwatch_core::Builder;
/// # use futures::FutureExt;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let watcher = hub.watch("a")?;
/// assert!(hub.unwatched().now_or_never().is_none());
/// drop(watcher);
/// assert!(hub.unwatched().now_or_never().is_some());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a future does nothing until it is polled"]
#[derive(Debug)]
pub struct Unwatched {
    engine: Arc<Engine>,
    listener: WakerListener,
}

impl Unwatched {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        let listener = engine.pipeline().registry.read().waiters().listen(0);
        Self { engine, listener }
    }
}

impl Future for Unwatched {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let is_unwatched = || self.engine.pipeline().registry.read().counts().total == 0;
        if !is_unwatched() {
            self.listener.register(cx.waker());
            // Races with `Registry::take_waiters_if_empty`, which may have run just before the registration.
            if !is_unwatched() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::task::noop_waker_ref;

    use super::*;
    use crate::{Builder, Selector};

    #[test]
    fn clean_wait_ends_with_the_last_watcher_and_with_the_engine() {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        assert!(hub.unwatched().now_or_never().is_some());
        let one = hub.watch("a").unwrap();
        let mut two = hub
            .watch(Selector::any([Selector::exact("a"), Selector::exact("b")]))
            .unwrap();
        let mut unwatched = hub.unwatched();
        let other = hub.unwatched();
        let mut cx = Context::from_waker(noop_waker_ref());
        for _ in 0..3 {
            assert!(unwatched.poll_unpin(&mut cx).is_pending());
        }
        drop(other);
        let registry = &unwatched.engine.pipeline().registry;
        assert_eq!(registry.read().waiters().take_all().count(), 1);
        assert!(unwatched.poll_unpin(&mut cx).is_pending());
        drop(one);
        assert!(unwatched.poll_unpin(&mut cx).is_pending());
        two.close();
        assert!(unwatched.poll_unpin(&mut cx).is_ready());

        let _three = hub.watch("a").unwrap();
        let waiting = std::thread::spawn(move || futures::executor::block_on(hub.unwatched()));
        drop(publisher);
        waiting.join().unwrap();
    }
}
