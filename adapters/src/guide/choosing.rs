//! Choosing a receiver: every change, the newest values, or the whole state.
//!
//! See also [`Watcher`](crate::Watcher), [`Mirror`](crate::Mirror), [`StateWatcher`](crate::mirror::StateWatcher),
//! [`Subscription`](crate::Subscription), [`Latest`](crate::Latest), [`WorkQueue`](crate::WorkQueue).
//!
//! [a-store-and-a-cache]: crate::guide::library#a-store-and-a-cache
//! [keep-a-copy]: crate::guide::library#keep-a-copy
//! [long-polls]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/long-polls.md
//! [mirror-in-a-task]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/long-polls.md#read-from-a-mirror
//! [replay-example]: https://github.com/kvwatch/kvwatch/blob/main/examples/replay.rs
//! [typed-example]: https://github.com/kvwatch/kvwatch/blob/main/examples/typed.rs
// `kvwatch-tests` runs the program, which needs another crate.
#![cfg_attr(not(doctest), doc = include_str!("choosing.md"))]
