//! Runs futures and polls on plain threads.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use kvwatch_core::wake_tasks;

use crate::Watcher;

/// A waker that unparks one thread.
///
/// The flag records each wake-up. The unpark token alone is not enough: the polled code may park
/// the thread as well, and consume a token that this waker has set.
struct ThreadWaker {
    thread: Thread,
    woken: AtomicBool,
}

impl ThreadWaker {
    /// A waker for the calling thread.
    fn current() -> Arc<Self> {
        Arc::new(Self {
            thread: thread::current(),
            woken: AtomicBool::new(false),
        })
    }

    /// Clears the flag. Returns whether it was set.
    fn take_woken(&self) -> bool {
        self.woken.swap(false, SeqCst)
    }

    /// Parks until woken. Returns `false` once the deadline has passed, woken or not: a poll that
    /// has more work to do wakes itself each time.
    fn park_until(&self, deadline: Option<Instant>) -> bool {
        loop {
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return false;
            }
            if self.take_woken() {
                return true;
            }
            // This frees the task that a tokio worker has woken last: after an async publish, the dispatcher's.
            wake_tasks([Waker::noop().clone()]);
            match left {
                Some(left) => thread::park_timeout(left),
                None => thread::park(),
            }
        }
    }
}

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, SeqCst);
        self.thread.unpark();
    }
}

/// Records whether a poll has woken itself, and wakes a task with each call, too.
struct RecordingWaker {
    task: Waker,
    woken: AtomicBool,
}

impl Wake for RecordingWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, SeqCst);
        self.task.wake_by_ref();
    }
}

/// Runs a future to completion on this thread.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    block_until(None, |cx| future.as_mut().poll(cx)).expect("a wait without a deadline completes")
}

/// Polls until the result is ready or the deadline has passed. Polls once more after the
/// deadline, so a result that is ready by then is returned. `None` is a timeout.
pub fn block_until<T>(
    deadline: Option<Instant>,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Option<T> {
    let thread_waker = ThreadWaker::current();
    let waker = Waker::from(Arc::clone(&thread_waker));
    let mut cx = Context::from_waker(&waker);
    let mut in_time = true;
    loop {
        match poll(&mut cx) {
            Poll::Ready(ready) => return Some(ready),
            Poll::Pending if in_time => in_time = thread_waker.park_until(deadline),
            Poll::Pending => return None,
        }
    }
}

/// Like [`block_until`], but the end of a drained receiver needs no task that this thread may block.
pub fn block_receiver<R, T>(
    receiver: &mut R,
    deadline: Option<Instant>,
    watcher: impl Fn(&mut R) -> Option<&mut Watcher>,
    poll: impl Fn(&mut R, &mut Context<'_>) -> Poll<T>,
) -> Option<T> {
    block_until(deadline, |cx| {
        let polled = poll(receiver, cx);
        if polled.is_pending() && watcher(receiver).is_some_and(|watcher| watcher.advance_drain()) {
            cx.waker().wake_by_ref();
        }
        polled
    })
}

/// Polls without waiting. A poll that wakes itself has more work to do and is repeated. `task` is
/// the one that waits for the same result: it is woken once there is one.
pub fn poll_now<T>(task: &Waker, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Option<T> {
    let recorder = Arc::new(RecordingWaker {
        task: task.clone(),
        woken: AtomicBool::new(false),
    });
    let waker = Waker::from(Arc::clone(&recorder));
    let mut cx = Context::from_waker(&waker);
    loop {
        match poll(&mut cx) {
            Poll::Ready(ready) => return Some(ready),
            Poll::Pending if recorder.woken.swap(false, SeqCst) => {}
            Poll::Pending => return None,
        }
    }
}

/// Like [`poll_now`], but reports no result only after the receiver has seen every published event.
pub fn poll_published<R, T>(
    receiver: &mut R,
    task: &Waker,
    watcher: impl Fn(&mut R) -> Option<&mut Watcher>,
    poll: impl Fn(&mut R, &mut Context<'_>) -> Poll<T>,
) -> Option<T> {
    // A dispatch stalls a busy publisher, so it comes only after the queued events.
    poll_now(task, |cx| poll(receiver, cx)).or_else(|| {
        watcher(receiver)?.dispatch_published();
        poll_now(task, |cx| poll(receiver, cx))
    })
}

/// The instant `timeout` from now. `None`, which means no deadline, if the clock cannot
/// represent it.
pub(crate) fn deadline_after(timeout: Duration) -> Option<Instant> {
    Instant::now().checked_add(timeout)
}

/// Waits until one of two futures completes.
pub(crate) async fn race(first: impl Future, second: impl Future) {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|cx| match first.as_mut().poll(cx) {
        Poll::Pending => second.as_mut().poll(cx).map(drop),
        Poll::Ready(_) => Poll::Ready(()),
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[test]
    fn wake_up_is_kept_when_the_polled_code_parks_the_thread() {
        let mut polled = 0;
        let parking = poll_fn(|cx| {
            polled += 1;
            if polled == 2 {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            // Consumes the unpark token.
            thread::park();
            Poll::Pending
        });
        block_on(parking);
    }

    #[test]
    fn ready_result_is_returned_when_the_deadline_has_passed() {
        let past = Some(Instant::now());
        assert_eq!(block_until(past, |_| Poll::Ready(1)), Some(1));
        assert_eq!(block_until(past, |_| Poll::<()>::Pending), None);
        assert_eq!(block_on(ready(2)), 2);
    }

    #[test]
    fn wait_ends_at_its_deadline_though_each_poll_wakes_itself() {
        let mut polls = 0;
        let waited = block_until(Some(Instant::now()), |cx| {
            polls += 1;
            assert!(polls <= 2, "it goes on after its deadline");
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        });
        assert_eq!(waited, None);
    }

    #[test]
    fn poll_now_polls_again_when_the_poll_wakes_itself() {
        let mut left = 3;
        let polled = poll_now(Waker::noop(), |cx| {
            left -= 1;
            if left == 0 {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        assert_eq!(polled, Some(()));
        assert_eq!(poll_now(Waker::noop(), |_| Poll::<()>::Pending), None);
    }
}
