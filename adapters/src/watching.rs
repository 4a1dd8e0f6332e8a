//! Options, batches, iterators and futures of a [`Watcher`](crate::Watcher), the parts of an [`Event`](crate::Event), and
//! helpers for consumers.

pub use kvwatch_core::{
    BStr, Batch, BatchIter, Bytes, Closer, EventKind, EventRef, Filter, Iter, Overflow, PrevValue,
    Reached, Revision, SelectorPart, Transaction, TryIter, Unwatched, Waited, WatcherId,
};

pub use crate::backoff::Backoff;
#[doc(inline)]
pub use crate::receives::Items;
pub use crate::work_queue::WorkQueue;
