//! The login of a keep-alive stream, which is checked again for each request.

use bytes::Bytes;

use super::caller::Caller;
use super::directory::Account;
use super::sessions::Proof;
use super::token::Token;
use crate::error::RequestError;

/// The token that opened a stream.
///
/// Any change of users or roles outdates a signed token, and a stream cannot get a new one. If an unrelated change
/// ended the stream, its leases could expire. The stream follows its user's password and permissions instead.
pub(crate) struct StreamLogin {
    pub(super) token: Token,
    /// `None` unless the token is signed.
    signed: Option<Signed>,
}

/// The state of the user when the stream opened.
struct Signed {
    hash: Option<Bytes>,
    /// Whether nothing had changed since the token was issued.
    was_current: bool,
}

impl StreamLogin {
    pub(super) fn new(caller: &Caller, token: Token) -> Self {
        let signed = caller.session.as_ref().and_then(|session| {
            let Proof::Signature(revision) = session.proof else {
                return None;
            };
            let directory = caller.directories.current();
            let account = directory.account(&session.user);
            Some(Signed {
                hash: account.and_then(Account::hash).cloned(),
                was_current: revision >= directory.revision,
            })
        });
        Self { token, signed }
    }

    /// Completes the check of a caller whose token is still valid.
    pub(super) fn confirm(&self, mut caller: Caller) -> Result<Caller, RequestError> {
        let (Some(signed), Some(session)) = (&self.signed, &caller.session) else {
            return Ok(caller);
        };
        let directory = caller.directories.current();
        let account = directory.account(&session.user);
        let account = account.filter(|account| account.hash() == signed.hash.as_ref());
        let account = account.ok_or(RequestError::InvalidToken)?;
        // As in etcd, root renews leases with an outdated token.
        caller.ignores_revision = signed.was_current || account.is_root();
        Ok(caller)
    }
}
