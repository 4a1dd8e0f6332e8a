//! Adding watches to a store: from the first publish to a correct copy.
//!
//! See also [`Publisher`](crate::Publisher), [`Draft`](crate::Draft), [`Watcher`](crate::Watcher), [`Mirror`](crate::Mirror).
//!
//! [add-a-database]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md#add-a-database
//! [after-an-io-error]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md#after-an-io-error
//! [cache-invalidation]: crate::guide::choosing#cache-invalidation
//! [choosing]: crate::guide::choosing
//! [databases]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md
//! [grpc-example]: https://github.com/kvwatch/kvwatch/blob/main/examples/grpc.rs
//! [http]: https://github.com/kvwatch/kvwatch/blob/main/docs/browser/reference/http.md#serve-a-hub
//! [in-async-code]: crate::guide::writers#in-async-code
//! [in-memory]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/raft.md#in-memory
//! [install]: https://github.com/kvwatch/kvwatch/blob/main/README.md#install
//! [keep-an-apply-loop-short]: crate::guide::cost#keep-an-apply-loop-short
//! [mirror-in-a-task]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/long-polls.md#read-from-a-mirror
//! [own_store-example]: https://github.com/kvwatch/kvwatch/blob/main/examples/demos/own_store/main.rs
//! [replay-the-stores-own-log]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md#replay-the-stores-own-log
//! [serve-any-hub]: https://github.com/kvwatch/kvwatch/blob/main/docs/etcd/grpc.md#serve-any-hub
//! [shutdown]: crate::guide::shutdown
//! [sqlite]: https://github.com/kvwatch/kvwatch/blob/main/docs/command/sqlite.md
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("library.md"))]
