//! Calling the `tracing` subscriber, which is user code.

/// The target of warnings about missed events. Watchers get the same news, so a program may omit them.
/// `docs/library/operating.md` publishes the name.
pub(crate) const MISSED: &str = "kvwatch_core::missed";

/// Emits a `tracing` event. A panic of the subscriber, such as that of `println!` on a closed pipe, is
/// caught: the caller may still have to wake a watcher or report a lag, or may be unwinding already.
macro_rules! emit {
    ($level:ident, $($event:tt)+) => {{
        $crate::sync::catch_panic(|| tracing::$level!($($event)+));
    }};
}

pub(crate) use emit;

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind, panic_any};
    use std::sync::Arc;
    use std::task::{Context, Poll, Wake, Waker};

    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use crate::tests::Woken;
    use crate::{Builder, Change, EndReason, RecvError, Watcher};

    /// The payload of a panic is user code too.
    struct Payload;

    impl Drop for Payload {
        fn drop(&mut self) {
            panic!("the drop of a payload panics on purpose");
        }
    }

    /// A subscriber, and a waker.
    struct Panicking;

    impl Subscriber for Panicking {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn event(&self, _: &Event<'_>) {
            panic_any(Payload);
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    impl Wake for Panicking {
        fn wake(self: Arc<Self>) {
            panic_any(Payload);
        }
    }

    /// Calls `act` under a subscriber that panics. `None` if the panic reaches the caller.
    fn traced<T>(act: impl FnOnce() -> T) -> Option<T> {
        let act = AssertUnwindSafe(|| tracing::subscriber::with_default(Panicking, act));
        catch_unwind(act).ok()
    }

    fn poll(watcher: &mut Watcher) -> Poll<Result<crate::Event, RecvError>> {
        watcher.poll_recv(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn dropped_dispatcher_ends_watchers_although_the_subscriber_panics() {
        let (_publisher, hub, dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        traced(|| drop(dispatcher));
        let failed = RecvError::Closed(EndReason::Failed);
        assert_eq!(poll(&mut watcher), Poll::Ready(Err(failed)));
    }

    #[test]
    fn lag_is_reported_although_the_subscriber_panics() {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        publisher.lost(5).unwrap();
        publisher.publish(Change::put("k", "v")).unwrap();
        let first = traced(|| watcher.recv()).unwrap_or_else(|| watcher.recv());
        assert!(matches!(first, Err(RecvError::Lagged(_))), "{first:?}");
    }

    #[test]
    fn other_tasks_are_woken_although_a_waker_and_the_subscriber_panic() {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let woken = Arc::new(Woken::default());
        let wakers: [Waker; 2] = [Arc::new(Panicking).into(), Arc::clone(&woken).into()];
        let _watchers = wakers.map(|waker| {
            let mut watcher = hub.watch("k").unwrap();
            let mut cx = Context::from_waker(&waker);
            assert!(watcher.poll_recv(&mut cx).is_pending());
            watcher
        });
        traced(|| publisher.publish(Change::put("k", "v")).unwrap());
        assert!(woken.is_set());
    }
}
