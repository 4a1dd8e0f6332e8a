//! The store in the form of etcd's files, for snapshots and hashes.
//!
//! ```text
//!   stream    a snapshot on its way to a client
//!     turns     how many are made at a time
//!     delivery  sends its parts
//!       spool     those that wait for a slow client
//!     whole     the snapshot from its start to its end
//!       logins    whether anybody can administer it
//!   hash      etcd's hashes of the same rows
//!       rows      the contents of etcd's buckets
//!         leases    a lease and its saved time
//!         history   the versions in the order of their revisions
//!           survey    their size, and the keys from before the compaction
//!           batch     their records
//!             version   one of them, as etcd encodes it
//! ```

mod batch;
mod delivery;
pub(crate) mod hash;
mod history;
mod leases;
mod logins;
mod rows;
mod spool;
mod stream;
mod survey;
mod turns;
mod version;
mod whole;

pub(crate) use self::history::History;
pub(crate) use self::leases::Lease;
pub(crate) use self::logins::Logins;
pub(crate) use self::rows::{Buckets, put_all};
pub(crate) use self::stream::stream;
pub(crate) use self::turns::Turns;
pub(crate) use self::version::EtcdRow;
pub(crate) use self::whole::{Backup, HASH};
