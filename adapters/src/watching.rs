//! Options, iterators and futures of a [`Hub`](crate::Hub) and its [`Watcher`](crate::Watcher)s.

pub use kvwatch_core::{
    BatchIter, Closer, EventRef, Filter, Iter, Overflow, PrevValue, Reached, SelectorPart,
    Transaction, TryIter, Unwatched, Waited, WatcherId,
};

#[doc(inline)]
pub use crate::receives::Items;
