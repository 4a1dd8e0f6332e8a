//! The store as a file of etcd: its snapshot.
//!
//! ```text
//!   file, stream   the command `backup`, and the response to a client
//!     target         the file or the pipe of the command
//!     whole          the snapshot from its start to its end
//!       logins         whether anybody can administer it
//!       rows           what etcd's buckets hold
//!         leases         a lease and its saved time
//!         history        the versions in the order of their revisions
//!           survey         their size, and the keys from before the compaction
//!           batch          their records
//!             version        one of them, as etcd encodes it
//! ```

mod batch;
mod file;
mod history;
mod leases;
mod logins;
mod rows;
mod stream;
mod survey;
mod target;
mod version;
mod whole;

pub(crate) use self::file::back_up;
pub(crate) use self::history::History;
pub(crate) use self::leases::Lease;
pub(crate) use self::logins::Logins;
pub(crate) use self::rows::{Buckets, put_all};
pub(crate) use self::stream::{Turns, stream};
pub(crate) use self::version::EtcdRow;
pub(crate) use self::whole::HASH;
