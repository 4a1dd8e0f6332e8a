//! The reasons why a watcher or an engine ends.

use std::fmt;

/// Why a watcher has ended. It delivers nothing after its end.
///
/// ```
/// # use kvwatch_core::{Builder, EndReason};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// drop(publisher);
/// let end = watcher.recv().unwrap_err();
/// assert_eq!(end.to_string(), "the publisher was shut down");
/// assert!(EndReason::ShutDown.is_normal() && !EndReason::Failed.is_normal());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// An end can also replace the lag for a stale read, and the events after it: see [`Watcher::skip_to`](crate::Watcher::skip_to).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
// As large as a word, so that an event beside it in a `Result` is aligned.
#[repr(u64)]
pub enum EndReason {
    /// The watcher was closed, by [`Watcher::close`](crate::Watcher::close) or a [`Closer`](crate::Closer).
    Closed,
    /// The watcher was created with [`Overflow::Cancel`](crate::Overflow::Cancel), and its queue
    /// overflowed.
    Overflow,
    /// The publisher was shut down or dropped. Everything published was delivered first.
    ShutDown,
    /// The dispatcher panicked, or was dropped before the publisher. The last published events may be
    /// missing.
    Failed,
    /// A panicking thread dropped the publisher. Everything published was delivered first, but the store may
    /// have committed more.
    PublisherPanicked,
    /// The store was rolled back or replaced: see [`Publisher::reset`](crate::Publisher::reset).
    /// Everything published was first delivered or reported as a lag. Read the store again, and watch the hub of its
    /// new engine.
    SourceReset,
    /// The engine has ended, and the store may have a commit that was never published.
    ///
    /// A publish under the store's own revision was cancelled or failed, or a [`Permit`](crate::Permit) or a
    /// [`Draft`](crate::Draft) was dropped, and then the publisher was shut down or dropped. An engine with a
    /// [`Lineage`](crate::Lineage) or a [`Replay`](crate::Replay) source also ends this way without a shutdown, if it
    /// assigns the revisions and a commit fails, a publish is cancelled, or a publish follows a dropped permit or
    /// draft. So does a change log whose sync has failed.
    ///
    /// Everything published was delivered first, and the watcher's bookmark is still before the missing commit. To get
    /// that commit, resume from the bookmark on an engine that replays the store's log, or on another node. Otherwise,
    /// read the store again.
    Unpublished,
}

impl EndReason {
    /// Returns whether the end was requested, which is true for [`Closed`](Self::Closed) and
    /// [`ShutDown`](Self::ShutDown).
    ///
    /// Iterators and streams return `None` after a normal end. They report any other end as a final
    /// error item.
    ///
    /// ```
    /// # use kvwatch_core::EndReason;
    /// assert!(EndReason::ShutDown.is_normal() && EndReason::Closed.is_normal());
    /// assert!(!EndReason::PublisherPanicked.is_normal());
    /// ```
    #[must_use]
    pub fn is_normal(self) -> bool {
        matches!(self, Self::Closed | Self::ShutDown)
    }

    /// Whether everything published was delivered before this end.
    pub(crate) fn follows_everything(self) -> bool {
        matches!(
            self,
            Self::ShutDown | Self::PublisherPanicked | Self::SourceReset | Self::Unpublished
        )
    }
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "the watcher was closed",
            Self::Overflow => "the watcher was cancelled because its queue was full",
            Self::ShutDown => "the publisher was shut down",
            Self::Failed => "the dispatcher failed",
            Self::PublisherPanicked => "the publisher's thread panicked",
            Self::SourceReset => "the store was restored or replaced",
            Self::Unpublished => "the publisher ended before it published the store's last commit",
        })
    }
}

/// An optional [`EndReason`] in one byte, because every watcher has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct End(pub(crate) u8);

impl End {
    /// Not ended.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn of(reason: EndReason) -> Self {
        Self(match reason {
            EndReason::Closed => 1,
            EndReason::Overflow => 2,
            EndReason::ShutDown => 3,
            EndReason::Failed => 4,
            EndReason::PublisherPanicked => 5,
            EndReason::SourceReset => 6,
            EndReason::Unpublished => 7,
        })
    }

    pub(crate) fn reason(self) -> Option<EndReason> {
        match self.0 {
            1 => Some(EndReason::Closed),
            2 => Some(EndReason::Overflow),
            3 => Some(EndReason::ShutDown),
            4 => Some(EndReason::Failed),
            5 => Some(EndReason::PublisherPanicked),
            6 => Some(EndReason::SourceReset),
            7 => Some(EndReason::Unpublished),
            _ => None,
        }
    }
}
