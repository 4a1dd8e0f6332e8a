//! Watchers that decode values, or filter by them.
//!
//! ```
//! use kvwatch::{Builder, Change, Selector, WatcherExt};
//!
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let decode = |_: &[u8], value: &[u8]| Some(str::from_utf8(value).ok()?.parse::<u16>());
//! let mut ports = hub.watch(Selector::prefix("port/"))?.decoded(decode);
//! publisher.publish(Change::put("port/http", "80"))?;
//! publisher.publish(Change::put("port/ssh", "twenty-two"))?;
//! publisher.publish(Change::delete("port/http"))?;
//! drop(publisher);
//!
//! let mut seen = Vec::new();
//! for item in ports.iter() {
//!     let item = item?;
//!     seen.push(match item.value {
//!         Some(Ok(port)) => format!("{} is {port}", item.event.key()),
//!         Some(Err(error)) => format!("{} is wrong: {error}", item.event.key()),
//!         None => format!("{} is gone", item.event.key()),
//!     });
//! }
//! assert_eq!(seen, [
//!     "port/http is 80",
//!     "port/ssh is wrong: invalid digit found in string",
//!     "port/http is gone",
//! ]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::fmt;
use std::task::{Context, Poll, ready};

use crate::receives::ReceiveState;
use crate::receives::{EVENTS_PER_POLL, next_poll_reads_history};
use crate::{Bookmark, Event, PrevValue, RecvError, Watcher};

/// An event with its decoded value.
///
/// ```
/// # use kvwatch::{Builder, Change, WatcherExt};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let parse = |_: &[u8], value: &[u8]| str::from_utf8(value).ok()?.parse::<u16>().ok();
/// let mut port = hub.watch("port")?.decoded(parse);
/// publisher.publish(Change::put("port", "80"))?;
/// let received = port.recv()?;
/// assert_eq!((received.event.revision(), received.value), (1, Some(80)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedEvent<T> {
    /// The event as it was published.
    pub event: Event,
    /// The decoded value. `None` if the key was deleted, or if the function now returns `None` for its value.
    pub value: Option<T>,
}

/// A watcher that passes each value through a function. Returned by
/// [`WatcherExt::decoded`](crate::WatcherExt::decoded).
///
/// Lagging, dropping and closing work as for [`Watcher`]. If the function panics, the receive panics
/// too, and the event is lost.
///
/// # Filtering
///
/// If the function returns `None`, this watcher treats the key as absent. When the result for a key changes from
/// `Some` to `None`, the watcher reports the key once without a value, as if it were deleted. It then stays silent
/// about the key until the function returns `Some` again.
///
/// To detect that change, the watcher also applies the function to the previous value, so watch with
/// [`prev_value`](crate::WatchOptions::prev_value). If the store provides no previous values, the watcher may report
/// a key without a value more often than necessary.
///
/// ```
/// # use kvwatch::{Builder, Change, WatchOptions, WatcherExt};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let with_prev = WatchOptions::new().prev_value(true);
/// let is_on = |_: &[u8], value: &[u8]| (value == b"on").then_some(());
/// let mut lights = hub.watch_with("light", with_prev)?.decoded(is_on);
/// publisher.publish(Change::put("light", "on"))?;
/// publisher.publish(Change::put("light", "off").with_prev_value(kvwatch::PrevValue::Value("on".into())))?;
/// assert!(lights.recv()?.value.is_some());
/// assert!(lights.recv()?.value.is_none()); // As if the key was deleted.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a watcher that is dropped is unregistered"]
pub struct DecodedWatcher<F> {
    watcher: Watcher,
    decode: F,
    receives: ReceiveState,
}

impl<T, F: FnMut(&[u8], &[u8]) -> Option<T>> DecodedWatcher<F> {
    pub(crate) fn new(watcher: Watcher, decode: F) -> Self {
        Self {
            watcher,
            decode,
            receives: ReceiveState::default(),
        }
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(&mut self.watcher)
    }

    fn position(&self) -> Bookmark {
        self.watcher.bookmark()
    }

    /// Polls for the next event whose value passes now, or has passed before.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<DecodedEvent<T>, RecvError>> {
        for _ in 0..EVENTS_PER_POLL {
            let event = ready!(self.watcher.poll_recv(cx))?;
            let mut decode = |value: &[u8]| (self.decode)(event.key(), value);
            let value = event.value().and_then(|value| decode(value));
            let is_reported = value.is_some()
                || match event.prev_value() {
                    PrevValue::Value(value) => decode(value).is_some(),
                    PrevValue::Absent => false,
                    PrevValue::Unavailable => true,
                };
            if is_reported {
                return Poll::Ready(Ok(DecodedEvent { event, value }));
            }
            if next_poll_reads_history(&self.watcher) {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<F> DecodedWatcher<F> {
    /// Borrows the watcher, for example for its progress, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }

    /// Returns the watcher, with all events not yet received.
    pub fn into_inner(self) -> Watcher {
        self.watcher
    }
}

crate::impl_receives!(
    DecodedWatcher<F>,
    DecodedEvent<T>,
    T,
    F: FnMut(&[u8], &[u8]) -> Option<T> + Unpin
);

impl<F> fmt::Debug for DecodedWatcher<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DecodedWatcher")
            .field(&self.watcher)
            .finish()
    }
}
