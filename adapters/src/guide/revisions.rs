//! A store that keeps its revision, and consumers that resume after a restart.
//!
//! See also [`Draft`](crate::Draft), [`Lineage`](crate::Lineage), [`Bookmark`](crate::Bookmark).
//!
//! [add-a-database]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md#add-a-database
//! [after-an-io-error]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md#after-an-io-error
//! [databases]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md
//! [follow]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/raft.md#clients-that-switch-nodes
//! [in-memory]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/raft.md#in-memory
//! [own_store-example]: https://github.com/kvwatch/kvwatch/blob/main/examples/demos/own_store/main.rs
//! [replay-the-stores-own-log]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md#replay-the-stores-own-log
//! [shutdown]: crate::guide::shutdown
// `kvwatch-tests` runs the example from which the code comes.
#![cfg_attr(not(doctest), doc = include_str!("revisions.md"))]
