//! Adding watches to a store: from the first publish to a correct copy.
//!
//! See also [`Publisher`](crate::Publisher), [`Watcher`](crate::Watcher), [`Mirror`](crate::Mirror).
//!
//! [choosing]: crate::guide::choosing
//! [grpc-example]: https://github.com/kvwatch/kvwatch/blob/main/examples/grpc.rs
//! [http]: https://github.com/kvwatch/kvwatch/blob/main/docs/browser/reference/http.md#serve-a-hub
//! [in-async-code]: crate::guide::writers#in-async-code
//! [install]: https://github.com/kvwatch/kvwatch/blob/main/README.md
//! [keep-an-apply-loop-short]: crate::guide::cost#keep-an-apply-loop-short
//! [mirror-in-a-task]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/long-polls.md#read-from-a-mirror
//! [revisions]: crate::guide::revisions
//! [serve-any-hub]: https://github.com/kvwatch/kvwatch/blob/main/docs/etcd/grpc.md#serve-any-hub
//! [sqlite]: https://github.com/kvwatch/kvwatch/blob/main/docs/command/sqlite.md
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("library.md"))]
