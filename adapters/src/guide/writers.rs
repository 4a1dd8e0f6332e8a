//! Multiple writers: where to publish so that events arrive in commit order.
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("writers.md"))]
