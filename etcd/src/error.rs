//! Errors of requests, with the messages that etcd's clients compare, and errors of the store.

use std::error::Error;

use tonic::{Code, Status};

use crate::refusal::Refusal;
use crate::refusal_log::log_refusal;

/// Why a request was refused.
///
/// [`code`](Self::code) and [`message`](Self::message) are etcd's own if etcd has such an error, because
/// clients compare them.
///
/// ```
/// use kvwatch_etcd::RequestError;
/// use tonic::{Code, Status};
///
/// let status = Status::from(RequestError::FutureRevision);
/// assert_eq!(status.code(), Code::OutOfRange);
/// assert_eq!(status.message(), RequestError::FutureRevision.message());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{}", self.message())]
#[non_exhaustive]
pub enum RequestError {
    /// The key is empty.
    EmptyKey,
    /// A put keeps the value or lease of a key that does not exist, or an operation of a transaction has no
    /// request.
    KeyNotFound,
    /// A put has a value and asks to ignore it.
    ValueProvided,
    /// A put has a lease and asks to ignore it.
    LeaseProvided,
    /// A transaction has more operations or conditions than [`Limits`](crate::Limits) allow, or transactions
    /// are nested in more than 32 levels.
    TooManyOperations,
    /// A transaction changes a key twice.
    DuplicateKey,
    /// The sort order or sort target does not exist.
    InvalidSortOption,
    /// The revision is compacted.
    Compacted,
    /// The revision is in the future.
    FutureRevision,
    /// The lease does not exist.
    LeaseNotFound,
    /// The lease exists already.
    LeaseExists,
    /// The lease would last longer than [`MAX_TTL`](crate::MAX_TTL).
    LeaseTooLong,
    /// The request has more bytes than [`Limits`](crate::Limits) allow.
    RequestTooLarge,
    /// A transaction returns more bytes than [`Limits`](crate::Limits) allow.
    AnswerTooLarge,
    /// A transaction has not read what it needs in the time that [`Limits`](crate::Limits) allow.
    TxnTooSlow,
    /// The user does not exist, or the password is wrong.
    AuthFailed,
    /// A login where no user is configured.
    AuthNotEnabled,
    /// The token was never issued, or has expired.
    InvalidToken,
    /// A call without a token where users are configured.
    UserEmpty,
    /// The user lacks the permission for some of the keys.
    PermissionDenied,
    /// The range of a watch is empty.
    EmptyWatch,
    /// The stream has a watch of this id already.
    DuplicateWatch,
    /// A watch starts at a negative revision.
    NegativeStart,
    /// The stream has as many watches as [`Limits`](crate::Limits) allow.
    TooManyWatches,
    /// The server has as many watches as [`Limits`](crate::Limits) allow.
    ServerFull,
    /// The connection or the server has as many watch streams as [`Limits`](crate::Limits) allow.
    TooManyStreams,
    /// The store is [busy](StoreError::Busy), too many logins of this user have just failed, or requests or
    /// answers that are on their way have as many bytes as [`Limits`](crate::Limits) allow. The client may
    /// try again later.
    TooManyRequests,
    /// The store is [full](StoreError::Full), has reached its [quota](crate::Limits::store_bytes), or the
    /// NOSPACE alarm is raised.
    NoSpace,
    /// The store or the watch engine was shut down.
    Stopped,
    /// The node has no leader, or a proxy cannot reach a member that has one.
    NoLeader,
    /// Logins cannot be enabled without the user `root`.
    RootUserMissing,
    /// Logins cannot be enabled before the user `root` has the role `root`.
    RootRoleMissing,
    /// There is a user of this name already.
    UserExists,
    /// The user does not exist.
    UserNotFound,
    /// There is a role of this name already.
    RoleExists,
    /// The role does not exist.
    RoleNotFound,
    /// The name of a role is empty.
    RoleEmpty,
    /// The user does not have the role.
    RoleNotGranted,
    /// A grant without a permission.
    PermissionNotGiven,
    /// The role does not have the permission.
    PermissionNotGranted,
    /// While logins are required, `root` stays, and keeps its role.
    InvalidAuthManagement,
    /// Users, roles or permissions were changed after the token was issued. The client logs in again.
    OldAuthRevision,
    /// The hashed password is not the base64 of a bcrypt hash.
    InvalidHash,
    /// The user is one of those that [`EtcdBuilder::user`](crate::EtcdBuilder::user) has added, which clients
    /// cannot change.
    FixedUser,
    /// Logins cannot be disabled, because [`EtcdBuilder::user`](crate::EtcdBuilder::user) has added users.
    FixedLogins,
    /// The CORRUPT alarm is raised: the store may be damaged.
    Corrupt,
    /// A password change has neither a password nor a hash.
    PasswordEmpty,
}

impl RequestError {
    /// The gRPC status code.
    ///
    /// ```
    /// use kvwatch_etcd::RequestError;
    /// use tonic::Code;
    ///
    /// // Clients take this for a restart of the server, and try again.
    /// assert_eq!(RequestError::Stopped.code(), Code::Unavailable);
    /// ```
    #[must_use]
    pub fn code(self) -> Code {
        match self {
            Self::Compacted | Self::FutureRevision | Self::LeaseTooLong => Code::OutOfRange,
            Self::LeaseNotFound => Code::NotFound,
            Self::LeaseExists
            | Self::AuthNotEnabled
            | Self::RootUserMissing
            | Self::RootRoleMissing
            | Self::UserExists
            | Self::UserNotFound
            | Self::RoleExists
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::FixedUser
            | Self::FixedLogins => Code::FailedPrecondition,
            Self::InvalidToken => Code::Unauthenticated,
            Self::PermissionDenied => Code::PermissionDenied,
            Self::Corrupt => Code::DataLoss,
            Self::TooManyWatches
            | Self::ServerFull
            | Self::TooManyStreams
            | Self::AnswerTooLarge
            | Self::TxnTooSlow
            | Self::TooManyRequests
            | Self::NoSpace => Code::ResourceExhausted,
            Self::Stopped | Self::NoLeader => Code::Unavailable,
            _ => Code::InvalidArgument,
        }
    }

    /// The message of the gRPC status.
    ///
    /// ```
    /// use kvwatch_etcd::RequestError;
    /// use tonic::Status;
    ///
    /// /// Whether a server refused a request because its revision is compacted. Other errors have the
    /// /// same code.
    /// fn is_compacted(status: &Status) -> bool {
    ///     status.message() == RequestError::Compacted.message()
    /// }
    ///
    /// assert!(is_compacted(&RequestError::Compacted.into()));
    /// assert!(!is_compacted(&RequestError::FutureRevision.into()));
    /// ```
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::EmptyKey => "etcdserver: key is not provided",
            Self::KeyNotFound => "etcdserver: key not found",
            Self::ValueProvided => "etcdserver: value is provided",
            Self::LeaseProvided => "etcdserver: lease is provided",
            Self::TooManyOperations => "etcdserver: too many operations in txn request",
            Self::DuplicateKey => "etcdserver: duplicate key given in txn request",
            Self::InvalidSortOption => "etcdserver: invalid sort option",
            Self::Compacted => "etcdserver: mvcc: required revision has been compacted",
            Self::FutureRevision => "etcdserver: mvcc: required revision is a future revision",
            Self::LeaseNotFound => "etcdserver: requested lease not found",
            Self::LeaseExists => "etcdserver: lease already exists",
            Self::LeaseTooLong => "etcdserver: too large lease TTL",
            Self::RequestTooLarge => "etcdserver: request is too large",
            Self::AnswerTooLarge => "kvwatch: the transaction returns too many bytes",
            Self::TxnTooSlow => "kvwatch: the transaction's reads took longer than txn_read_time",
            Self::AuthFailed => "etcdserver: authentication failed, invalid user ID or password",
            Self::AuthNotEnabled => "etcdserver: authentication is not enabled",
            Self::InvalidToken => "etcdserver: invalid auth token",
            Self::UserEmpty => "etcdserver: user name is empty",
            Self::PermissionDenied => "etcdserver: permission denied",
            Self::RootUserMissing => "etcdserver: root user does not exist",
            Self::RootRoleMissing => "etcdserver: root user does not have root role",
            Self::UserExists => "etcdserver: user name already exists",
            Self::UserNotFound => "etcdserver: user name not found",
            Self::RoleExists => "etcdserver: role name already exists",
            Self::RoleNotFound => "etcdserver: role name not found",
            Self::RoleEmpty => "etcdserver: role name is empty",
            Self::RoleNotGranted => "etcdserver: role is not granted to the user",
            Self::PermissionNotGiven => "etcdserver: permission not given",
            Self::PermissionNotGranted => "etcdserver: permission is not granted to the role",
            Self::InvalidAuthManagement => "etcdserver: invalid auth management",
            Self::OldAuthRevision => "etcdserver: revision of auth store is old",
            Self::InvalidHash => "kvwatch: the hashed password is not the base64 of a bcrypt hash",
            Self::PasswordEmpty => {
                "kvwatch: the new password is empty: set password or hashedPassword"
            }
            Self::FixedUser => {
                "kvwatch: this user is set where the server is started, and can only be changed there"
            }
            Self::FixedLogins => {
                "kvwatch: logins are required because the server was started with users of its own: \
                 start it without them"
            }
            Self::EmptyWatch => "mvcc: watcher range is empty",
            Self::DuplicateWatch => "mvcc: duplicate watch ID provided on the WatchStream",
            Self::NegativeStart => "mvcc: the watch's start revision is negative",
            Self::TooManyWatches => "kvwatch: too many watches on this stream",
            Self::ServerFull => "kvwatch: too many watches on this server",
            Self::TooManyStreams => "kvwatch: too many watch streams",
            Self::TooManyRequests => "etcdserver: too many requests",
            Self::NoSpace => "etcdserver: mvcc: database space exceeded",
            Self::Corrupt => "etcdserver: corrupt cluster",
            Self::Stopped => "etcdserver: server stopped",
            Self::NoLeader => "etcdserver: no leader",
        }
    }

    /// Logs a refusal by a limit, at a bounded rate. It names the field of `Limits`, and the flag of `kvwatch-server`.
    pub(crate) fn log(self) {
        let remedy = match self {
            Self::RequestTooLarge => {
                "it exceeds message_bytes (--max-request-bytes), or a watch has a very long key"
            }
            Self::TooManyOperations => {
                "raise txn_operations (--max-txn-ops), or txn_operations_in_total (--max-txn-ops-total)"
            }
            Self::AnswerTooLarge => {
                "it exceeds txn_answer_bytes. Read large ranges outside transactions"
            }
            Self::TxnTooSlow => "read large ranges outside transactions",
            Self::TooManyWatches => "raise watches_per_stream (--max-watches-per-stream)",
            Self::ServerFull => "the limit on all watches is reached",
            Self::TooManyStreams => {
                "streams_per_connection (--max-concurrent-streams) is reached, or the limit on all streams"
            }
            Self::TooManyRequests => {
                "its response would exceed answer_bytes_in_total (--max-answer-bytes), alone or with those of stalled \
                 clients. Or too many requests wait, or too many logins have failed"
            }
            _ => return,
        };
        log_refusal(self.message(), remedy);
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        error.log();
        Self::new(error.code(), error.message())
    }
}

/// The error of a store that could not run a valid query or operation.
///
/// ```
/// use std::io::{self, ErrorKind};
///
/// use kvwatch_etcd::StoreError;
/// use tonic::{Code, Status};
///
/// fn store_error(error: io::Error) -> StoreError {
///     match error.kind() {
///         ErrorKind::StorageFull => StoreError::Full,
///         ErrorKind::InvalidData => StoreError::damaged(error),
///         _ => StoreError::failed(error),
///     }
/// }
///
/// let status = Status::from(store_error(ErrorKind::StorageFull.into()));
/// assert_eq!(status.code(), Code::ResourceExhausted);
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store is shut down. Clients receive [`RequestError::Stopped`].
    #[error("the store is shut down")]
    Closed,
    /// The store has as many operations waiting as it accepts, and did nothing. Clients receive
    /// [`RequestError::TooManyRequests`] and may try again later.
    #[error("too many operations wait for the store")]
    Busy,
    /// The disk has no room for the operation, and nothing was written. Clients receive
    /// [`RequestError::NoSpace`]. Later operations succeed once there is room.
    #[error("the disk is full")]
    Full,
    /// The store does not have what the operation needs, such as leases. Clients receive UNIMPLEMENTED.
    #[error("the store does not support this")]
    Unsupported,
    /// What the operation reads is not what was once written. Clients receive DATA_LOSS without the reason,
    /// which is logged with `tracing`.
    #[error("the store is damaged")]
    Damaged(#[source] Box<dyn Error + Send + Sync>),
    /// The store failed. Clients receive INTERNAL without the reason, which is logged with `tracing`.
    #[error("the store failed")]
    Failed(#[source] Box<dyn Error + Send + Sync>),
}

impl StoreError {
    /// [`Failed`](Self::Failed) for this reason.
    ///
    /// ```
    /// use std::error::Error;
    ///
    /// use kvwatch_etcd::StoreError;
    /// use tonic::Status;
    ///
    /// let error = StoreError::failed("the disk is gone");
    /// assert_eq!(error.source().unwrap().to_string(), "the disk is gone");
    /// // Clients do not learn the reason.
    /// assert_eq!(Status::from(error).message(), "kvwatch: the store failed");
    /// ```
    pub fn failed(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Failed(reason.into())
    }

    /// [`Damaged`](Self::Damaged) for this reason.
    ///
    /// ```
    /// use bytes::Bytes;
    /// use kvwatch_etcd::wire::mvccpb::KeyValue;
    /// use kvwatch_etcd::{StoreError, record};
    ///
    /// /// Decodes a row of the store.
    /// fn decode(key: Bytes, row: Bytes) -> Result<KeyValue, StoreError> {
    ///     record::decode(key, row).ok_or_else(|| StoreError::damaged("a row is too short"))
    /// }
    ///
    /// let error = decode("a".into(), "1".into()).unwrap_err();
    /// assert!(matches!(error, StoreError::Damaged(_)));
    /// ```
    pub fn damaged(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Damaged(reason.into())
    }
}

impl From<StoreError> for Status {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Closed => RequestError::Stopped.into(),
            StoreError::Busy => RequestError::TooManyRequests.into(),
            StoreError::Full => RequestError::NoSpace.into(),
            StoreError::Unsupported => {
                Self::unimplemented("kvwatch: the store does not support this")
            }
            StoreError::Damaged(reason) => {
                tracing::error!(%reason, "the store is damaged");
                Self::data_loss("kvwatch: the data that this request reads is damaged")
            }
            StoreError::Failed(reason) => {
                if let Some(refusal) = reason.downcast_ref::<Refusal>() {
                    return Self::from(*refusal);
                }
                tracing::error!(%reason, "the store failed");
                Self::internal("kvwatch: the store failed")
            }
        }
    }
}

/// Why an operation did not happen: etcd's rules refused it, or the store failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Store(#[from] StoreError),
}
