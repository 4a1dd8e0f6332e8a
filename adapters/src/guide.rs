//! Guides that answer one question each.
//!
//! | question | guide |
//! | --- | --- |
//! | How do I add watches to my store? | [`library`] |
//! | How do consumers resume after a restart? | [`revisions`] |
//! | Which receiver fits my job? | [`choosing`] |
//! | Where do I publish if a store has multiple writers? | [`writers`] |
//! | How do I test code that watches? | [`testing`] |
//! | How do I shut down while streams are open? | [`shutdown`] |
//! | What does this error mean, and how do I handle it? | [`errors`] |
//! | What can a watcher rely on? | [`guarantees`] |
//! | What does a watch cost, and which thread pays? | [`cost`] |
//!
//! The repository has guides for whole systems:
//! [databases](https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md),
//! [Raft](https://github.com/kvwatch/kvwatch/blob/main/docs/library/raft.md),
//! [long polls and locks](https://github.com/kvwatch/kvwatch/blob/main/docs/library/long-polls.md), [restarts and
//! replay](https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md),
//! [etcd](https://github.com/kvwatch/kvwatch/blob/main/docs/etcd/grpc.md), and
//! [operating](https://github.com/kvwatch/kvwatch/blob/main/docs/library/operating.md).
//!
//! # Glossary
//!
//! | term | meaning |
//! | --- | --- |
//! | change | a put or a delete of one key, as the store publishes it |
//! | transaction | changes that share one revision; watchers receive them together |
//! | revision | the number of a transaction. Revisions increase. A store that skips numbers sets [`sparse_revisions`](crate::Builder::sparse_revisions) |
//! | event | a change with its revision, as a watcher receives it |
//! | the publisher's queue | the bounded queue in which published changes wait until they are dispatched. Options and metrics call it the *ingress* |
//! | dispatch | to add an event to the history, and to the queue of each watcher that matches it |
//! | history | the newest events, in memory, for watchers that fall behind or start in the past |
//! | behind | catching up from the history, after the watcher's queue overflowed |
//! | lag | events that a watcher can no longer get. It receives a [`Lagged`](crate::Lagged) in their place |
//! | healing lag | a lag after which the next transaction has the net effect of the missed events |
//! | in doubt | said of a write that began but was not published, so that the engine cannot tell whether the store has committed it |
//! | replay source | the store's own log, from which watchers read events that the history no longer has |
//! | compacted | removed from the history, and from the store's own log if there is one |
//! | epoch | the identity of the history that revisions refer to. A restored backup gets a new epoch |
//! | bookmark | an epoch and a revision: the position from which a consumer resumes |

pub mod choosing;
pub mod cost;
pub mod errors;
pub mod guarantees;
pub mod library;
pub mod revisions;
pub mod shutdown;
pub mod testing;
pub mod writers;
