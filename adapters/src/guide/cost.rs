//! The cost of a watch: memory, latency, and the threads that do the work.
//!
//! See also [`Builder`](crate::Builder), [`Publisher`](crate::Publisher), [`Overflow`](crate::Overflow),
//! [`Filter`](crate::Filter).
#![doc = include_str!("cost.md")]
