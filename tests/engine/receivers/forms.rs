//! The receive forms of every receiver type, behind one trait.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::stream::{FusedStream, Stream, StreamExt};
use kvwatch::decoded::DecodedWatcher;
use kvwatch::latest::ChangedKeys;
use kvwatch::mirror::{StateEvent, StateWatcher};
use kvwatch::progress::{EventOrProgress, ProgressWatcher};
use kvwatch::subscription::FilePositions;
use kvwatch::{Bookmark, Latest, RecvError, RecvTimeoutError, Subscription, TryRecvError, Watcher};
use kvwatch_redb::{TableEvent, TableWatchError};
use kvwatch_sqlite::{Row, RowEvent, RowsError};

#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Recv,
    Try,
    Timeout,
    Deadline,
    Poll,
    Async,
    Stream,
    Iter,
}

pub(super) const FORMS: [Form; 8] = [
    Form::Recv,
    Form::Try,
    Form::Timeout,
    Form::Deadline,
    Form::Poll,
    Form::Async,
    Form::Stream,
    Form::Iter,
];

impl Form {
    pub(super) fn can_give_up(self) -> bool {
        matches!(
            self,
            Self::Try | Self::Timeout | Self::Deadline | Self::Poll
        )
    }
}

/// The outcome of a receive.
#[derive(Debug, PartialEq)]
pub(super) enum Got {
    State,
    Key(u64),
    Nothing,
    /// A normal end.
    End,
    Other(String),
}

pub(super) trait Receiver: FusedStream {
    /// Receives in this form. The forms that have a time limit use `limit`.
    fn receive(&mut self, form: Form, limit: Duration) -> Got;

    /// Polls a new future of an async form, and drops it.
    fn poll_once(&mut self, form: Form, cx: &mut Context<'_>) -> Poll<Got>;

    fn bookmark(&self) -> Bookmark;
}

macro_rules! errors {
    ($($error:ident $(: $($nothing:ident)|+)?),+) => {$(
        impl From<$error> for Got {
            fn from(error: $error) -> Self {
                match error {
                    $error::Closed(reason) if reason.is_normal() => Self::End,
                    $($($error::$nothing)|+ => Self::Nothing,)?
                    other => Self::Other(other.to_string()),
                }
            }
        }
    )+};
}

errors!(
    RecvError,
    TryRecvError: Empty,
    RecvTimeoutError: Timeout,
    TableWatchError: Empty | Timeout,
    RowsError: Empty | Timeout
);

/// The same calls must compile for every type.
macro_rules! receiver {
    ($type:ty, $item:expr) => {
        impl Receiver for $type {
            fn receive(&mut self, form: Form, limit: Duration) -> Got {
                let (cx, deadline) = (
                    &mut Context::from_waker(Waker::noop()),
                    Instant::now() + limit,
                );
                let item = |item: Option<<Self as Stream>::Item>| {
                    item.map_or(Got::End, |item| got(item, $item))
                };
                match form {
                    Form::Recv => got(self.recv(), $item),
                    Form::Try => got(self.try_recv(), $item),
                    Form::Timeout => got(self.recv_timeout(limit), $item),
                    Form::Deadline => got(self.recv_deadline(deadline), $item),
                    Form::Poll => match self.poll_recv(cx) {
                        Poll::Ready(received) => got(received, $item),
                        Poll::Pending => Got::Nothing,
                    },
                    Form::Async => got(block_on(self.recv_async()), $item),
                    Form::Stream => item(block_on(StreamExt::next(self))),
                    Form::Iter => item(self.iter().next()),
                }
            }

            fn poll_once(&mut self, form: Form, cx: &mut Context<'_>) -> Poll<Got> {
                let polled = match form {
                    Form::Stream => Pin::new(self).poll_next(cx).map(Option::unwrap),
                    _ => pin!(self.recv_async()).poll(cx),
                };
                polled.map(|received| got(received, $item))
            }

            fn bookmark(&self) -> Bookmark {
                <$type>::bookmark(self)
            }
        }
    };
}

fn got<T>(received: Result<T, impl Into<Got>>, item: impl Fn(T) -> Got) -> Got {
    received.map_or_else(Into::into, item)
}

/// The number at the end of a key.
fn key(key: &[u8]) -> Got {
    let digits = key.rsplit(|byte| !byte.is_ascii_digit()).next().unwrap();
    Got::Key(str::from_utf8(digits).unwrap().parse().unwrap())
}

fn state_event(event: StateEvent) -> Got {
    match event {
        StateEvent::State(_) => Got::State,
        StateEvent::Change(event) => key(event.key()),
    }
}

fn row_event(event: RowEvent<Row>) -> Got {
    match event {
        RowEvent::State(_) => Got::State,
        RowEvent::Put(_, row) => key(row.get::<String>("k").unwrap().as_bytes()),
        other => Got::Other(format!("{other:?}")),
    }
}

pub(super) type Decode = fn(&[u8], &[u8]) -> Option<()>;

receiver!(Watcher, |event| key(event.key()));
receiver!(Subscription<FilePositions>, |event| key(event.key()));
receiver!(Latest, |event| key(event.key()));
receiver!(ChangedKeys, |changed| key(&changed));
receiver!(DecodedWatcher<Decode>, |decoded| key(decoded.event.key()));
receiver!(ProgressWatcher, |item| match item {
    EventOrProgress::Event(event) => key(event.key()),
    EventOrProgress::Progress(bookmark) => Got::Other(bookmark.to_string()),
});
receiver!(StateWatcher, state_event);
#[cfg(feature = "etcd")]
receiver!(kvwatch_etcd::source::SourceStateWatcher, state_event);
receiver!(kvwatch_sqlite::TableWatcher<Row>, row_event);
receiver!(kvwatch_sqlite::Rows<Row>, row_event);
receiver!(
    kvwatch_redb::TableWatcher<&'static str, ()>,
    |event| match event {
        TableEvent::Content(_) => Got::State,
        TableEvent::Put(put, _) => key(put.value().as_bytes()),
        removed => Got::Other(format!("{removed:?}")),
    }
);

/// `next` must not be ambiguous where `StreamExt` is imported.
#[allow(dead_code, reason = "it only has to compile")]
async fn next_row(mut rows: kvwatch_sqlite::TableWatcher<Row>) -> bool {
    rows.next().await.is_some()
}
