//! What a watcher can rely on, and what the store must do in return.
//!
//! See also [`Watcher`](crate::Watcher), [`Publisher`](crate::Publisher), [`Builder`](crate::Builder),
//! [`Lagged`](crate::Lagged), [`Lineage`](crate::Lineage), [`Replay`](crate::Replay).
//!
//! [apply-loop]: crate::guide::cost#keep-an-apply-loop-short
//! [drain]: crate::guide::shutdown#stop-one-consumer-with-select
//! [failures]: crate::guide::writers#failures-between-commit-and-publish
//! [freshness]: https://github.com/kvwatch/kvwatch/blob/main/docs/concepts.md#freshness
//! [in-async-code]: crate::guide::writers#in-async-code
//! [limits-of-isolation]: https://github.com/kvwatch/kvwatch/blob/main/docs/internals/design.md#limits-of-isolation
//! [restart]: crate::guide::revisions#restart
//! [writers]: crate::guide::writers
// `kvwatch-tests` runs the program, which needs more of tokio.
#![cfg_attr(not(doctest), doc = include_str!("guarantees.md"))]
