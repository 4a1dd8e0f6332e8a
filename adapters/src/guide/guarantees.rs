//! What a watcher can rely on, and what the store must do in return.
//!
//! See also [`Watcher`](crate::Watcher), [`Publisher`](crate::Publisher), [`Builder`](crate::Builder),
//! [`Lagged`](crate::Lagged), [`Lineage`](crate::Lineage), [`Replay`](crate::Replay).
// `kvwatch-tests` runs the program, which needs more of tokio.
#![cfg_attr(not(doctest), doc = include_str!("guarantees.md"))]
