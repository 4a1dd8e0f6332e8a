//! Adding watches to a store: from the first publish to a correct copy.
//!
//! See also [`Publisher`](crate::Publisher), [`Draft`](crate::Draft), [`Watcher`](crate::Watcher), [`Mirror`](crate::Mirror).
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("library.md"))]
