//! Choosing a receiver: every change, the newest values, or the whole state.
//!
//! See also [`Watcher`](crate::Watcher), [`Mirror`](crate::Mirror), [`StateWatcher`](crate::mirror::StateWatcher),
//! [`Subscription`](crate::Subscription), [`Latest`](crate::Latest), [`WorkQueue`](crate::WorkQueue).
// `kvwatch-tests` runs the programs.
#![cfg_attr(not(doctest), doc = include_str!("choosing.md"))]
