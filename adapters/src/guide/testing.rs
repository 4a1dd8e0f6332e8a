//! Testing code that watches: conditions instead of sleeps, paused clocks, forced failures.
//!
//! [forced-failures]: https://github.com/kvwatch/kvwatch/blob/main/tests/engine/forced_failures.rs
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("testing.md"))]
