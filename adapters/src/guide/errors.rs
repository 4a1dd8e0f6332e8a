//! What each error means, and how to handle it.
//!
//! # Receiving
//!
//! | error | meaning | what to do |
//! | --- | --- | --- |
//! | [`Lagged`](crate::RecvError::Lagged) | the events of these revisions are gone | read the store, and skip events up to the revision of that read. If the lag [`heals`](crate::Lagged::heals), just continue: the next transaction makes up for it |
//! | [`Closed`](crate::RecvError::Closed) with [`ShutDown`](crate::EndReason::ShutDown) or [`Closed`](crate::EndReason::Closed) | the publisher was shut down, or the watcher was closed | stop |
//! | `Closed` with [`Overflow`](crate::EndReason::Overflow) | the watcher was too slow, and was created with [`Overflow::Cancel`](crate::Overflow::Cancel) | watch again, and read the store |
//! | `Closed` with [`SourceReset`](crate::EndReason::SourceReset) | the store was rolled back or replaced | watch the hub of its new engine, and read the store |
//! | `Closed` with [`Failed`](crate::EndReason::Failed) or [`PublisherPanicked`](crate::EndReason::PublisherPanicked) | the engine ended, and may have missed commits | build a new engine |
//! | `Empty`, `Timeout` | no event yet | try again |
//!
//! A [`Mirror`](crate::Mirror) reloads from the store automatically. Run its driver with
//! [`run_retrying`](crate::MirrorDriver::run_retrying) to retry failed reads. A
//! [`StateWatcher`](crate::mirror::StateWatcher) never returns a lag, and delivers the whole state
//! again instead.
//!
//! # Watching
//!
//! | error | meaning | what to do |
//! | --- | --- | --- |
//! | [`Compacted`](crate::WatchError::Compacted) | some events since the start revision are gone | watch from the current revision, and read the store. For a subscription: [`begin`](crate::Subscription::begin), read the store, then [`ack`](crate::Subscription::ack) |
//! | [`OtherEpoch`](crate::WatchError::OtherEpoch) | the bookmark belongs to another store, or predates a restore from backup | the same |
//! | [`RolledBack`](crate::WatchError::RolledBack) | the store has lost commits that the consumer had seen | the same |
//! | [`EmptyRange`](crate::WatchError::EmptyRange), [`EmptyUnion`](crate::WatchError::EmptyUnion), [`ZeroCapacity`](crate::WatchError::ZeroCapacity) | the watch could never match or queue an event | fix the arguments |
//! | [`TooManyWatchers`](crate::WatchError::TooManyWatchers) | [`Builder::max_watchers`](crate::Builder::max_watchers) is reached | drop some watchers, or raise the limit |
//! | [`Closed`](crate::WatchError::Closed) | the engine has ended | as above |
//!
//! # Publishing
//!
//! A [`PublishError`](crate::PublishError) returns the refused changes through
//! [`into_input`](crate::PublishError::into_input). None of them was published.
//!
//! | kind | meaning | what to do |
//! | --- | --- | --- |
//! | [`Full`](crate::PublishErrorKind::Full) | the dispatcher has fallen behind | try again, wait with `publish`, or drop the changes with `publish_lossy` |
//! | [`Closed`](crate::PublishErrorKind::Closed) | the engine has ended | build a new engine that starts at the store's last revision |
//! | [`Revision`](crate::PublishErrorKind::Revision) | the store's revision does not increase | publish in commit order: see [writers](crate::guide::writers) |
//! | [`PassedOver`](crate::PublishErrorKind::PassedOver) | the input skips a revision whose publish was refused or cancelled | publish it, or report it with [`lost`](crate::Publisher::lost) |
//! | [`DuplicateKey`](crate::PublishErrorKind::DuplicateKey) | a transaction changes a key twice, and the store's log keeps only one change | publish the last change |
//! | [`OnDispatcher`](crate::PublishErrorKind::OnDispatcher) | a waker publishes, and waiting would deadlock | publish from another thread |
