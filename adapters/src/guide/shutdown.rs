//! Graceful shutdown with open watchers and streams.
//!
//! See also [`Publisher::close`](crate::Publisher::close), [`Watcher::drain`](crate::Watcher::drain), [`Closer`](crate::Closer).
//!
//! [in-async-code]: crate::guide::writers#in-async-code
// `kvwatch-tests` runs the programs.
#![cfg_attr(not(doctest), doc = include_str!("shutdown.md"))]
