//! What each error means, and how to handle it.
//!
//! See also [`RecvError`](crate::RecvError), [`EndReason`](crate::EndReason), [`WatchError`](crate::WatchError),
//! [`PublishErrorKind`](crate::PublishErrorKind).
//!
//! [failures]: crate::guide::writers#failures-between-commit-and-publish
//! [writers]: crate::guide::writers
#![doc = include_str!("errors.md")]
