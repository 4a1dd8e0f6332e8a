//! Whether anybody can administer a restored snapshot.

use kvwatch_etcd::SystemRecords;
use kvwatch_etcd::wire::authpb::User;
use prost::Message;

/// What the system records of a snapshot say about logins.
///
/// With a fixed user, `auth enable` needs no root in the store. The snapshot still requires logins, because its
/// keys would otherwise be open to everybody after a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Logins {
    are_required: bool,
    has_root: bool,
}

impl Logins {
    /// Takes a system record into account.
    pub(crate) fn add(&mut self, name: &str, record: &[u8]) {
        if name == SystemRecords::AUTH_ENABLED {
            self.are_required = record == [1];
        } else if name.starts_with(SystemRecords::USERS) {
            let roles = User::decode(record).map(|user| user.roles);
            self.has_root |= roles.is_ok_and(|roles| roles.iter().any(|role| role == "root"));
        }
    }

    /// The problem and its remedy, if no user has the rights of root.
    pub(crate) fn warning(self) -> Option<&'static str> {
        (self.are_required && !self.has_root).then_some(
            "logins are required, but no stored user has the role root, and snapshots do not have \
             fixed users. Start a restored store with --user-file or KVWATCH_USER. To move to etcd, \
             first add a user with the role root, and take a new snapshot",
        )
    }
}
