//! The user of a call.

use std::sync::Arc;

use super::directory::{Account, Directories, Directory};
use super::sessions::{Proof, Session};
use super::user::Access;
use crate::error::RequestError;
use crate::keys::KeyRange;

/// The user of a call. What the user may do is looked up at each check, so a stream that lasts notices
/// changes.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(super) directories: Arc<Directories>,
    /// `None` if calls needed no user when this one began.
    pub(super) session: Option<Arc<Session>>,
    /// Whether a signed token stays valid after users, roles or permissions have changed.
    pub(super) ignores_revision: bool,
}

impl Caller {
    /// Requires access to `keys`, which must be the range as the request names it.
    pub(crate) fn check(&self, access: Access, keys: &KeyRange) -> Result<(), RequestError> {
        self.require(|directory, session| {
            if let Proof::Signature(revision) = session.proof
                && revision < directory.revision
                && !self.ignores_revision
            {
                return Err(RequestError::OldAuthRevision);
            }
            let account = directory.account(&session.user);
            let account = account.ok_or(RequestError::PermissionDenied)?;
            account.check(access, keys)
        })
    }

    /// Requires the rights of root: to change users and roles, and to maintain the store.
    pub(crate) fn check_root(&self) -> Result<(), RequestError> {
        self.check_account(Account::is_root)
    }

    /// Requires the rights of root, unless the call is about this user, who makes it.
    pub(crate) fn check_root_or_user(&self, name: &str) -> Result<(), RequestError> {
        let is_own = self.session.as_ref().is_some_and(|it| it.user == name);
        if is_own { Ok(()) } else { self.check_root() }
    }

    /// Requires the rights of root, or this role.
    pub(crate) fn check_root_or_role(&self, name: &str) -> Result<(), RequestError> {
        let has_role = |account: &Account| account.roles.iter().any(|role| role == name);
        self.check_account(|account| account.is_root() || has_role(account))
    }

    fn check_account(&self, may: impl FnOnce(&Account) -> bool) -> Result<(), RequestError> {
        self.require(|directory, session| {
            let account = directory.account(&session.user);
            if may(account.ok_or(RequestError::UserNotFound)?) {
                Ok(())
            } else {
                Err(RequestError::PermissionDenied)
            }
        })
    }

    /// Checks the session, if calls need one now.
    fn require(
        &self,
        check: impl FnOnce(&Directory, &Session) -> Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        if self.directories.is_open() {
            return Ok(());
        }
        let session = self.session.as_ref().ok_or(RequestError::UserEmpty)?;
        check(&self.directories.current(), session)
    }
}
