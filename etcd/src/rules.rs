//! etcd's rules over a store: what a request means, what is refused, and with which error.
//!
//! ```text
//!   query       a request that only reads, checked and ready to run
//!   operation   the same for one that may write
//!     check       what a request alone gets wrong
//!       changes     whether a transaction may change a key twice
//!         spans       a set of keys as ranges that do not overlap
//!     range       reading
//!       answer_quota  how much answers may hold in memory
//!     write       put, delete, compact, grant and revoke, under one revision
//!       key_permission  which keys its caller may use
//!     txn         conditions and branches
//!       txn_reads     what a transaction reads before it writes
//!     alarm       what refuses writes
//!     answer      what the store passes back to the services
//!   auth        users, roles and permissions
//! ```
//!
//! Nothing in here knows of gRPC servers, connections or watches.

mod alarm;
mod answer;
mod answer_quota;
pub(crate) mod auth;
mod changes;
mod check;
mod key_permission;
mod operation;
mod query;
mod range;
mod read_only;
mod spans;
mod txn;
mod txn_reads;
mod write;

pub(crate) use self::alarm::{Alarm, members as alarm_members};
pub use self::answer::Answer;
pub(crate) use self::answer::Reply;
pub(crate) use self::answer_quota::{AnswerPermit, AnswerQuota, Purpose};
pub(crate) use self::key_permission::KeyPermission;
pub use self::operation::Operation;
pub use self::query::Query;
pub(crate) use self::spans::Spans;
pub(crate) use self::txn::only_reads;
