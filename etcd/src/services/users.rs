//! Users, their permissions, and the tokens of those who are logged in.
//!
//! ```text
//!   Users          logs users in, and knows them by their tokens
//!     stream_login   the login of a keep-alive stream
//!     caller         the user of a call, and what the user may do
//!     sessions       tokens
//!       directory    users and permissions, derived from the store's records
//!         user         users that the program set
//!     passwords      bcrypt, on other threads
//!     signed         tokens with a signature
//!     certificate    the names in certificates
//!     token          the token in the metadata of a call
//! ```

mod caller;
mod certificate;
mod directory;
mod passwords;
mod sessions;
mod signed;
mod stream_login;
mod token;
mod user;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::Status;

pub(crate) use self::caller::Caller;
pub use self::certificate::ClientInfo;
pub(super) use self::certificate::log_in;
use self::directory::{Account, Directories, Secret};
use self::passwords::{Passwords, significant};
use self::sessions::{Proof, Session, Sessions};
pub use self::signed::{SignedTokens, TokenClaims};
pub(crate) use self::stream_login::StreamLogin;
pub(crate) use self::token::Token;
use self::token::without_scheme;
pub use self::user::{Access, User};
use super::logins::{FAILED_LOGIN_DELAY, FailedLogins};
use crate::error::{RequestError, StoreError};
use crate::random;
use crate::store::Store;

/// How users log in.
pub(super) struct LoginSettings {
    pub(super) token_lifetime: Duration,
    pub(super) password_cost: u32,
    pub(super) signed: Option<Arc<dyn SignedTokens>>,
}

impl Default for LoginSettings {
    fn default() -> Self {
        Self {
            token_lifetime: Duration::from_secs(5 * 60),
            password_cost: 10,
            signed: None,
        }
    }
}

/// All users. If logins are not required, every client may do everything.
pub(crate) struct Users {
    directories: Arc<Directories>,
    passwords: Passwords,
    /// Limits the rate of failed logins under names that no user has.
    unknown: Arc<FailedLogins>,
    sessions: Sessions,
    signed: Option<Arc<dyn SignedTokens>>,
}

impl Users {
    /// Combines the store's users with the `fixed` users that the program has set. If `fixed` has a name twice, the last entry wins.
    pub(super) fn new(store: Arc<impl Store>, fixed: Vec<User>, settings: LoginSettings) -> Self {
        let fixed = fixed.into_iter().map(Arc::new).collect();
        Self {
            directories: Arc::new(Directories::new(store, fixed)),
            passwords: Passwords::new(settings.password_cost),
            unknown: Arc::default(),
            sessions: Sessions::new(settings.token_lifetime),
            signed: settings.signed,
        }
    }

    /// Checks a password and issues a token. A failed login is answered after a delay.
    pub(super) async fn log_in(&self, name: String, password: String) -> Result<String, Status> {
        let begin = Instant::now();
        let directory = self.directories.current();
        if !directory.needs_login {
            return Err(RequestError::AuthNotEnabled.into());
        }
        let Some(proof) = self.prove(directory.account(&name), password).await? else {
            // A client can send a name of several megabytes. Free it now, because no memory limit counts it during the delay.
            drop(name);
            tokio::time::sleep_until(begin + FAILED_LOGIN_DELAY).await;
            return Err(RequestError::AuthFailed.into());
        };
        if let Some(signed) = &self.signed {
            let issued = signed.issue(&TokenClaims::new(name, directory.revision));
            return issued.map_err(|reason| Status::unknown(reason.to_string()));
        }
        let token = format!("{:032x}", u128::from_le_bytes(random::bytes()?));
        self.sessions.add(token.clone(), name, proof, None);
        Ok(token)
    }

    /// Checks the password of an account. `None` if it is wrong, or there is no such account.
    async fn prove(
        &self,
        account: Option<&Account>,
        password: String,
    ) -> Result<Option<Proof>, Status> {
        Ok(
            match account.map(|account| (&account.secret, &account.logins)) {
                Some((Secret::Hash(hash), logins)) => {
                    let right = self
                        .passwords
                        .verify(significant(password), hash.clone(), logins);
                    right.await??.then(|| Proof::Password(hash.clone()))
                }
                Some((Secret::Fixed(user), logins)) => {
                    let is_right = || user.has_password(&password).then_some(Proof::Fixed);
                    logins.failed.attempt(is_right)?
                }
                Some((Secret::None, logins)) => logins.failed.attempt(|| None)?,
                None => self.unknown.attempt(|| None)?,
            },
        )
    }

    /// Returns the user of a token. Each use renews a token that is not signed.
    pub(crate) fn caller(&self, token: &Token) -> Result<Caller, RequestError> {
        let directories = Arc::clone(&self.directories);
        let session = if directories.is_open() {
            None
        } else {
            let token = token.value().ok_or(RequestError::UserEmpty)?;
            let token = token.to_str().map_err(|_| RequestError::InvalidToken)?;
            Some(self.session(without_scheme(token))?)
        };
        Ok(Caller {
            directories,
            session,
            ignores_revision: false,
        })
    }

    /// Checks the token with which a client opens a keep-alive stream.
    pub(crate) fn log_in_stream(&self, token: Token) -> Result<StreamLogin, RequestError> {
        Ok(StreamLogin::new(&self.caller(&token)?, token))
    }

    /// Returns the user of the next request on a keep-alive stream, and renews the token like [`caller`](Self::caller).
    pub(crate) fn stream_caller(&self, login: &StreamLogin) -> Result<Caller, RequestError> {
        login.confirm(self.caller(&login.token)?)
    }

    /// The session of a token, unless its user's password has changed.
    fn session(&self, token: &str) -> Result<Arc<Session>, RequestError> {
        let known = self.sessions.get(token);
        let session = known.map_or_else(|| self.begin_session(token), Ok)?;
        let directory = self.directories.current();
        let account = directory.account(&session.user);
        let is_valid = match &session.proof {
            Proof::Password(hash) => account.and_then(Account::hash) == Some(hash),
            // A new password or the user's deletion ends a signed token. If any change of users or roles did, an
            // administrator would have to log in again after each request.
            Proof::Signature(revision) => {
                *revision >= account.map_or(directory.revision, |account| account.secret_since)
            }
            Proof::Fixed | Proof::Certificate => true,
        };
        is_valid
            .then_some(session)
            .ok_or(RequestError::InvalidToken)
    }

    /// Checks a token that is signed, or stands for a certificate.
    fn begin_session(&self, token: &str) -> Result<Arc<Session>, RequestError> {
        let (user, proof, lifetime) = if let Some(user) = certificate::user_of(token) {
            if self.check_changeable(&user).is_err() {
                // A certificate cannot log in as a user that the program has set. Such a user must send the password.
                return Err(RequestError::UserEmpty);
            }
            (user, Proof::Certificate, None)
        } else {
            let claims = self.signed.as_ref().and_then(|signed| signed.claims(token));
            let (claims, lifetime) = claims.ok_or(RequestError::InvalidToken)?;
            let lifetime = lifetime.unwrap_or(Duration::MAX);
            (
                claims.user,
                Proof::Signature(claims.revision),
                Some(lifetime),
            )
        };
        Ok(self.sessions.add(token.to_owned(), user, proof, lifetime))
    }

    /// Ends all sessions, when logins are disabled.
    pub(super) fn end_sessions(&self) {
        self.sessions.clear();
    }

    pub(super) async fn hash(&self, password: String) -> Result<Bytes, StoreError> {
        self.passwords.hash(password).await
    }

    /// Whether logins are required, and the revision of users, roles and permissions.
    pub(super) fn state(&self) -> (bool, u64) {
        let directory = self.directories.current();
        (directory.needs_login, directory.revision)
    }

    /// The names of all users, ascending.
    pub(super) fn names(&self) -> Vec<String> {
        self.directories.current().names()
    }

    /// The roles of a user.
    pub(super) fn roles(&self, name: &str) -> Result<Vec<String>, RequestError> {
        let directory = self.directories.current();
        let account = directory.account(name);
        Ok(account.ok_or(RequestError::UserNotFound)?.roles.clone())
    }

    /// Refuses to change a user that the program set.
    pub(super) fn check_changeable(&self, name: &str) -> Result<(), RequestError> {
        match self.directories.current().account(name) {
            Some(account) if account.is_fixed() => Err(RequestError::FixedUser),
            _ => Ok(()),
        }
    }

    /// Returns whether the program has set any users, and whether one of those users has all permissions.
    pub(super) fn fixed(&self) -> (bool, bool) {
        self.directories.fixed()
    }
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (has_fixed, _) = self.fixed();
        f.debug_struct("Users")
            .field("has_fixed", &has_fixed)
            .finish_non_exhaustive()
    }
}
