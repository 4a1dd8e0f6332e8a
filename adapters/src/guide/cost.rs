//! The cost of a watch: memory, latency, and the threads that do the work.
//!
//! See also [`Builder`](crate::Builder), [`Publisher`](crate::Publisher), [`Overflow`](crate::Overflow),
//! [`Filter`](crate::Filter).
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("cost.md"))]
