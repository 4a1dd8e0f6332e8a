//! Shorthands, aliases and plumbing. They stay supported, but are hidden so that rustdoc shows one method per
//! operation.

use std::time::Duration;

use super::{Lossy, Permit, Publisher};
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::sender::WaitPolicy;
use crate::error::{Entries, PublishError, WaitError};

impl Publisher {
    /// Records store-assigned revisions whose publish was cancelled. If the store skips them, the next
    /// publish reports them as [lost](Self::lost), as it does after a failed
    /// [`publish_transactions`](Self::publish_transactions). Async adapters need this, because a future
    /// can be dropped while it waits for capacity.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, RecvError};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.note_unpublished([1, 2]);
    /// publisher.publish_transactions([(3, [Change::put("a", "1")])])?;
    /// let Err(RecvError::Lagged(lagged)) = watcher.recv() else { panic!() };
    /// assert_eq!((lagged.first, lagged.last), (1, 2));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(hidden)]
    pub fn note_unpublished(&mut self, revisions: impl IntoIterator<Item = Revision>) {
        // Released programs call this and then expect a normal end, so it must not claim a commit.
        for revision in revisions {
            self.sender.note_in_doubt(revision);
        }
    }

    /// Lets the shutdown end with [`EndReason::ShutDown`] even after a cancelled or refused publish. Sources need this.
    #[doc(hidden)]
    pub fn forget_commits(&mut self) {
        self.sender.forget_commits();
    }

    /// Like [`reset`](Self::reset), but returns without waiting. [`Hub::ended`](crate::Hub::ended) awaits the end.
    #[doc(hidden)]
    pub fn start_reset(self) {
        self.close_replay();
        self.sender.engine().scheduler.close(EndReason::SourceReset);
    }

    /// [`close`](Self::close), for a publisher that is no longer needed.
    ///
    /// # Errors
    /// The same as that method.
    #[doc(hidden)]
    pub fn shutdown(mut self, timeout: Duration) -> Result<(), WaitError> {
        self.close(timeout)
    }

    /// Like [`resync`](Self::resync) but never waits for capacity.
    ///
    /// # Errors
    /// Also [`Full`](crate::PublishErrorKind::Full).
    #[doc(hidden)]
    pub fn try_resync(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.resync_within(revision, changes, WaitPolicy::Try)
    }

    /// Like [`resync`](Self::resync) but waits at most `timeout`.
    ///
    /// # Errors
    /// Also [`Full`](crate::PublishErrorKind::Full) when the timeout expires.
    #[doc(hidden)]
    pub fn resync_timeout(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
        timeout: Duration,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.resync_within(revision, changes, WaitPolicy::timeout(timeout))
    }
}

/// Adds the variants of a method under its alias.
macro_rules! aliases {
    (
        $input:ty => $returned:ty $(, $C:ident)?;
        $name:ident = $publish:ident,
        $lossy_name:ident = $lossy:ident,
        $async_name:ident = $async:ident,
        $try_name:ident, $timeout_name:ident = $within:ident
    ) => {
        impl Publisher {
            #[doc = concat!("An alias of [`", stringify!($publish), "`](Self::", stringify!($publish), ").")]
            ///
            /// # Errors
            /// The same as that method.
            #[doc(hidden)]
            pub fn $name$(<$C: IntoIterator<Item = Change>>)?(
                &mut self,
                input: $input,
            ) -> Result<Revision, PublishError<$returned>> {
                self.$publish(input)
            }

            #[doc = concat!("An alias of [`", stringify!($lossy), "`](Self::", stringify!($lossy), ").")]
            ///
            /// # Errors
            /// The same as that method.
            #[doc(hidden)]
            pub fn $lossy_name$(<$C: IntoIterator<Item = Change>>)?(
                &mut self,
                input: $input,
            ) -> Result<Lossy, PublishError<$returned>> {
                self.$lossy(input)
            }

            #[doc = concat!("An alias of [`", stringify!($async), "`](Self::", stringify!($async), ").")]
            ///
            /// # Errors
            /// The same as that method.
            #[doc(hidden)]
            pub fn $async_name$(<$C: IntoIterator<Item = Change>>)?(
                &mut self,
                input: $input,
            ) -> impl Future<Output = Result<Revision, PublishError<$returned>>> {
                self.$async(input)
            }

            #[doc = concat!("[`", stringify!($publish), "`](Self::", stringify!($publish), ") without waiting.")]
            /// [`try_reserve`](Self::try_reserve) does the same for every kind of message.
            ///
            /// # Errors
            /// Also [`Full`](crate::PublishErrorKind::Full).
            #[doc(hidden)]
            pub fn $try_name$(<$C: IntoIterator<Item = Change>>)?(
                &mut self,
                input: $input,
            ) -> Result<Revision, PublishError<$returned>> {
                self.$within(input, WaitPolicy::Try)
            }

            #[doc = concat!("[`", stringify!($publish), "`](Self::", stringify!($publish), ") with a timeout.")]
            /// [`reserve_timeout`](Self::reserve_timeout) does the same for every kind of message.
            ///
            /// # Errors
            /// Also [`Full`](crate::PublishErrorKind::Full) when the timeout expires.
            #[doc(hidden)]
            pub fn $timeout_name$(<$C: IntoIterator<Item = Change>>)?(
                &mut self,
                input: $input,
                timeout: Duration,
            ) -> Result<Revision, PublishError<$returned>> {
                self.$within(input, WaitPolicy::timeout(timeout))
            }
        }

        impl Permit<'_> {
            #[doc = concat!("An alias of [`", stringify!($publish), "`](Self::", stringify!($publish), ").")]
            ///
            /// # Errors
            /// The same as that method.
            #[doc(hidden)]
            pub fn $name$(<$C: IntoIterator<Item = Change>>)?(
                self,
                input: $input,
            ) -> Result<Revision, PublishError<$returned>> {
                self.$publish(input)
            }
        }
    };
}

aliases!(
    impl IntoIterator<Item = Change> => Vec<Change>;
    publish_batch = publish_transaction,
    publish_batch_lossy = publish_transaction_lossy,
    publish_batch_async = publish_transaction_async,
    try_publish_batch, publish_batch_timeout = publish_changes
);
aliases!(
    impl IntoIterator<Item = (Revision, C)> => Entries, C;
    publish_many = publish_transactions,
    publish_many_lossy = publish_transactions_lossy,
    publish_many_async = publish_transactions_async,
    try_publish_many, publish_many_timeout = publish_entries
);
