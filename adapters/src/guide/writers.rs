//! Multiple writers: where to publish so that events arrive in commit order.
//!
//! [add-a-database]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md#add-a-database
//! [databases]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md
//! [keep-a-copy]: crate::guide::library#keep-a-copy
//! [postgres]: https://github.com/kvwatch/kvwatch/blob/main/docs/command/postgres.md
//! [raft]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/raft.md
//! [replay]: https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md
//! [sqlite]: https://github.com/kvwatch/kvwatch/blob/main/docs/command/sqlite.md
//! [the-publishing-thread]: crate::guide::cost#the-publishing-thread
// `kvwatch-tests` runs the programs, which need other crates.
#![cfg_attr(not(doctest), doc = include_str!("writers.md"))]
