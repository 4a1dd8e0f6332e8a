//! The receive methods that all receivers share.
//!
//! This is public for the source crates of kvwatch only. It is not part of the API, and may change in any
//! release.
//!
//! A receiver type implements one poll method and reports its position. `impl_receives!` derives every receive
//! method from those two, so all receivers wait, yield and end in the same way. For receivers that start with a
//! state, [`AfterState`] orders the state before the changes, and holds the bookmark back until the state is delivered.

mod after_state;

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

pub use futures_core::stream::{FusedStream, Stream};

use crate::Watcher;
pub use crate::thread_waker::{block_receiver, block_until, poll_now, poll_published};
pub use after_state::{AfterState, Next};

/// The number of items after which a task yields, as it does with a [`Watcher`].
const ITEMS_PER_TURN: u16 = 256;

/// The state of a receiver between two receives.
#[derive(Debug)]
pub struct ReceiveState {
    /// The stream has yielded its last item.
    pub terminated: bool,
    /// The waker of the last poll, if that had no item. Otherwise one that does nothing.
    pub waiting: Waker,
    /// The number of items that a task has received since it last waited or yielded.
    in_a_row: u16,
}

impl Default for ReceiveState {
    fn default() -> Self {
        Self {
            terminated: false,
            waiting: Waker::noop().clone(),
            in_a_row: 0,
        }
    }
}

impl ReceiveState {
    /// Records the outcome of a poll.
    pub fn polled(&mut self, cx: &Context<'_>, is_ready: bool) {
        if is_ready {
            self.waiting.clone_from(Waker::noop());
        } else {
            self.waiting.clone_from(cx.waker());
            self.in_a_row = 0;
        }
    }

    /// Counts a receive of a task. Pending, with the task woken, if it must yield first.
    pub fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.in_a_row < ITEMS_PER_TURN {
            self.in_a_row += 1;
            return Poll::Ready(());
        }
        self.in_a_row = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// A blocking iterator over a receiver, returned by this crate's `iter` methods. It yields the same
/// items as the receiver's stream.
#[derive(Debug)]
#[must_use = "iterators do nothing until they are used"]
pub struct Items<'a, W> {
    receiver: &'a mut W,
    watcher: fn(&mut W) -> Option<&mut Watcher>,
}

impl<W: Stream + Unpin> Iterator for Items<'_, W> {
    type Item = W::Item;

    fn next(&mut self) -> Option<W::Item> {
        block_receiver(self.receiver, None, self.watcher, |receiver, cx| {
            Pin::new(receiver).poll_next(cx)
        })
        .flatten()
    }
}

/// Iterates over a receiver.
pub fn items<W>(receiver: &mut W, watcher: fn(&mut W) -> Option<&mut Watcher>) -> Items<'_, W> {
    Items { receiver, watcher }
}

/// Gives a type its receives, its bookmark, its iterator and its stream.
///
/// The type needs the methods `poll_item`, `position` and `watcher`, and a field `receives` with a [`ReceiveState`]. Its
/// errors are those of `recv`, `try_recv` and `recv_timeout`, and need the variants `Closed`, `Empty` and
/// `Timeout` in this order.
#[doc(hidden)]
#[macro_export]
macro_rules! impl_receives {
    ($type:ty, $item:ty $(, $($generic:tt)+)?) => {
        $crate::impl_receives!(
            $type, $item;
            $crate::RecvError, $crate::TryRecvError, $crate::RecvTimeoutError;
            $($($generic)+)?
        );
    };
    ($type:ty, $item:ty; $error:ty, $try_error:ty, $timeout_error:ty; $($generic:tt)*) => {
        impl<$($generic)*> $type {
            /// Waits for the next item, blocking the thread.
            ///
            /// # Errors
            /// `Closed` once the watcher has ended, and on every later call. After any other error, the next call
            /// continues. A lag is such an error, except for receivers that deliver whole states, such as
            /// `StateWatcher`: they deliver the state again instead.
            pub fn recv(&mut self) -> Result<$item, $error> {
                $crate::receives::block_receiver(self, None, Self::watcher, Self::poll_recv)
                    .expect("a wait without a deadline completes")
            }

            /// Receives the next item without waiting for a publish. Like `Watcher::try_recv`, it finds every published
            /// event, unless the store's log is unavailable or inline dispatch is off. A `StateWatcher` or
            /// `SourceStateWatcher` also returns `Empty` while it waits for its mirror to provide a state.
            ///
            /// This call keeps the waker of an earlier [`poll_recv`](Self::poll_recv), which is still woken for the
            /// following item.
            ///
            /// # Errors
            /// `Empty` if no item is available, and the errors of [`recv`](Self::recv).
            pub fn try_recv(&mut self) -> Result<$item, $try_error> {
                let waiting = self.receives.waiting.clone();
                match $crate::receives::poll_published(self, &waiting, Self::watcher, Self::poll_item) {
                    Some(received) => Ok(received?),
                    None => Err(<$try_error>::Empty),
                }
            }

            /// Blocks for at most `timeout`, until the next item arrives.
            ///
            /// # Errors
            /// `Timeout` if no item arrives in time, and the errors of [`recv`](Self::recv).
            pub fn recv_timeout(
                &mut self,
                timeout: std::time::Duration,
            ) -> Result<$item, $timeout_error> {
                self.recv_until(std::time::Instant::now().checked_add(timeout))
            }

            /// Blocks until the next item arrives or `deadline` passes.
            ///
            /// # Errors
            /// As [`recv_timeout`](Self::recv_timeout).
            pub fn recv_deadline(
                &mut self,
                deadline: std::time::Instant,
            ) -> Result<$item, $timeout_error> {
                self.recv_until(Some(deadline))
            }

            fn recv_until(
                &mut self,
                deadline: Option<std::time::Instant>,
            ) -> Result<$item, $timeout_error> {
                match $crate::receives::block_receiver(self, deadline, Self::watcher, Self::poll_recv) {
                    Some(received) => Ok(received?),
                    None => Err(<$timeout_error>::Timeout),
                }
            }

            /// Waits for the next item, on any executor. A task that always finds items yields after
            /// every 256.
            ///
            /// Cancel safe: a dropped future has received nothing.
            ///
            /// # Errors
            /// As [`recv`](Self::recv).
            pub async fn recv_async(&mut self) -> Result<$item, $error> {
                std::future::poll_fn(|cx| {
                    std::task::ready!(self.receives.poll_turn(cx));
                    self.poll_recv(cx)
                })
                .await
            }

            /// Polls for the next item. If none is available, the waker from the most recent call is woken when one
            /// arrives. A blocking receive in between replaces that waker. A poll may also return `Pending` only to
            /// let other tasks run, and then wakes its own task immediately.
            ///
            /// Cancel safe: an item is removed only by the call that returns it.
            ///
            /// # Errors
            /// As [`recv`](Self::recv).
            pub fn poll_recv(
                &mut self,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Result<$item, $error>> {
                let polled = self.poll_item(cx);
                self.receives.polled(cx, polled.is_ready());
                polled
            }

            /// Returns a blocking iterator, which yields the same items as the stream.
            pub fn iter(&mut self) -> $crate::Items<'_, Self> {
                $crate::receives::items(self, Self::watcher)
            }

            /// The position from which a later watch resumes. Every change up to it was received or reported as missed.
            /// `Latest` and `ChangedKeys` may also have replaced it by a later change to the same key, which is still
            /// to be delivered.
            ///
            /// In the middle of a transaction, the bookmark stays before that transaction, so a later watch delivers
            /// the whole transaction again.
            ///
            /// If you save a copy of the data with its bookmark, do so between two transactions, for example right
            /// after [`try_recv`](Self::try_recv) has returned `Empty`. Otherwise the copy may hold changes above the
            /// bookmark. If a restore of the store then undoes those changes, the bookmark is still valid, and they
            /// stay in your copy. With `Latest`, save only while `buffered_keys` is 0, because the copy may otherwise
            /// lack a replaced change.
            ///
            /// If the receiver's first item is a whole state, as with `StateWatcher`, this returns a bookmark that
            /// every hub refuses until that state is delivered. The bookmark of any other receiver is valid from the
            /// start.
            #[must_use]
            pub fn bookmark(&self) -> $crate::Bookmark {
                self.position()
            }
        }

        /// Yields the results of `recv_async`. An abnormal end is one `Err` item. After that item, and
        /// after a shutdown or a close, the stream yields `None` forever.
        impl<$($generic)*> $crate::receives::Stream for $type {
            type Item = Result<$item, $error>;

            fn poll_next(
                self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                type Error = $error;
                let this = self.get_mut();
                if this.receives.terminated {
                    return std::task::Poll::Ready(None);
                }
                std::task::ready!(this.receives.poll_turn(cx));
                this.poll_recv(cx).map(|received| {
                    if let Err(Error::Closed(reason)) = &received {
                        this.receives.terminated = true;
                        if reason.is_normal() {
                            return None;
                        }
                    }
                    Some(received)
                })
            }
        }

        impl<$($generic)*> $crate::receives::FusedStream for $type {
            fn is_terminated(&self) -> bool {
                self.receives.terminated
            }
        }
    };
}

/// The most events that one poll takes without delivering one. Then it lets other tasks run.
pub(crate) const EVENTS_PER_POLL: usize = 1_024;

/// Whether the next poll of this watcher reads from the history or from the store's own log. Such a read
/// may take long and bring a single event, so a receiver yields before it.
pub(crate) fn next_poll_reads_history(watcher: &Watcher) -> bool {
    watcher.is_empty() && watcher.is_behind()
}
