//! Types that the methods of a [`Publisher`](crate::Publisher) take and return, the dispatcher that delivers its events, and
//! the [`Committer`] for commits that await.

pub use kvwatch_core::{
    Dispatcher, Draft, Entries, Lossy, MAX_REVISION, Permit, PublisherBy, Writer,
};

pub use crate::committer::Committer;
