//! The errors of a source, and the reasons for which it ends.
//!
//! A *divergence* means that etcd's history no longer matches the published events. For example, the source has
//! published revision 45, and a restored backup takes etcd back to 40.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::{MirrorEnd, MirrorWaitError};
use kvwatch::{BuildError, EndReason, Revision, WaitError};
use tonic::Status;
use tonic::codegen::http::Uri;

use super::answers::is_refusal;

/// The error of [`EtcdSource::connect`](super::EtcdSource::connect).
///
/// ```
/// use kvwatch_etcd::source::{ConnectError, EtcdSource};
///
/// let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/").fence("fence");
/// // Found before any member is asked.
/// let refused = source.connect_blocking().unwrap_err();
/// assert!(matches!(refused, ConnectError::FenceOutside { key } if key == "fence"));
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// No endpoint was given.
    #[error("no endpoint was given: name at least one member")]
    NoEndpoint,
    /// An endpoint is not a URL such as `http://10.0.0.1:2379`, or `https://10.0.0.1:2379` with certificates.
    #[error("{endpoint:?} {}", endpoint_remedy(endpoint))]
    InvalidEndpoint {
        /// The endpoint, with `***` for any part that may hold a secret.
        endpoint: String,
    },
    /// The source has no range, or one that holds no key. Use [`prefix`](super::EtcdSource::prefix),
    /// [`range`](super::EtcdSource::range), [`key`](super::EtcdSource::key) or
    /// [`everything`](super::EtcdSource::everything).
    #[error("the source has no range: set a prefix, a range, a key, or everything")]
    NoRange,
    /// The fence is not within the range, so its events would not arrive.
    #[error("the fence {key:?} is outside of the range: choose a key within it")]
    FenceOutside {
        /// The fence.
        key: Bytes,
    },
    /// An [audit](super::EtcdSource::audit) compares keys, and the source keeps none:
    /// [`SourceCache::Nothing`](super::SourceCache::Nothing).
    #[error("an audit needs the keys of the range: let the source keep them (SourceCache::Keys)")]
    NothingToAudit,
    /// No member could be used. This is the last error.
    #[error("no member of the cluster could be used; {endpoint} said {:?}: {}", status.code(), status.message())]
    Failed {
        /// The member.
        endpoint: String,
        /// Its answer, or why there was none.
        #[source]
        status: Box<tonic::Status>,
    },
    /// The engine could not be built with the builder that was set.
    #[error("the engine could not be built")]
    Build(#[source] BuildError),
    /// [`connect_blocking`](super::EtcdSource::connect_blocking) could not start a runtime.
    #[error("no runtime could be started for the source")]
    Runtime(#[source] std::io::Error),
}

impl ConnectError {
    /// Whether the cluster was away. Another attempt with the same options may then succeed.
    ///
    /// ```
    /// use kvwatch_etcd::source::ConnectError;
    /// use tonic::Status;
    ///
    /// let failed = |status| ConnectError::Failed {
    ///     endpoint: "http://10.0.0.1:2379".to_owned(),
    ///     status: Box::new(status),
    /// };
    /// assert!(failed(Status::unavailable("connection refused")).is_away());
    /// assert!(!failed(Status::permission_denied("etcdserver: permission denied")).is_away());
    /// assert!(!ConnectError::NoRange.is_away());
    /// ```
    #[must_use]
    pub fn is_away(&self) -> bool {
        matches!(self, Self::Failed { status, .. } if !is_refusal(status))
    }
}

/// Says what is missing for an endpoint that was refused.
fn endpoint_remedy(endpoint: &str) -> &'static str {
    let url = endpoint.parse::<Uri>().ok().filter(|url| url.path() == "/");
    match url.as_ref().and_then(Uri::scheme_str) {
        // The URL is well formed, so it was refused because its scheme does not match the TLS option.
        Some("https") => "needs certificates: set them with `tls`, or name the member as http://",
        Some("http") => "is not encrypted, and certificates are set: name the member as https://",
        _ => {
            "is no endpoint: name a member as http://10.0.0.1:2379, or with certificates as https://10.0.0.1:2379"
        }
    }
}

/// A value that does not fit into a message: see
/// [`EtcdSource::message_bytes`](super::EtcdSource::message_bytes).
///
/// The source leaves such a value out, and goes on: [`SourceStatus::left_out`](super::SourceStatus::left_out)
/// names the key. [`SourceMirror::sync`](super::SourceMirror::sync) returns this error if the mirror has the
/// key. If the read of another mirror fails with it, it is the [source](std::error::Error::source) of the
/// status.
///
/// ```
/// use std::error::Error;
/// use kvwatch_etcd::source::ValueTooLarge;
///
/// /// The key to look at if a mirror cannot be read.
/// fn key_too_large(status: &tonic::Status) -> Option<&[u8]> {
///     let error: &ValueTooLarge = status.source()?.downcast_ref()?;
///     Some(&error.key)
/// }
/// # assert_eq!(key_too_large(&tonic::Status::ok("")), None);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the value of {key:?} at revision {revision} does not fit into a message of {limit} bytes: raise \
     EtcdSource::message_bytes, or choose a range without this key"
)]
#[non_exhaustive]
pub struct ValueTooLarge {
    /// The key.
    pub key: Bytes,
    /// The revision that put the value.
    pub revision: Revision,
    /// The largest message that the source takes, in bytes.
    pub limit: usize,
}

impl From<ValueTooLarge> for Status {
    fn from(error: ValueTooLarge) -> Self {
        let mut status = Self::out_of_range(error.to_string());
        status.set_source(Arc::new(error));
        status
    }
}

/// Why a source found that etcd's history was replaced.
///
/// ```
/// use kvwatch_etcd::source::Divergence;
///
/// /// What an operator looks at first.
/// fn hint(divergence: Divergence) -> &'static str {
///     match divergence {
///         Divergence::OtherCluster => "the endpoints",
///         Divergence::Differs { .. } => "whether the members agree: etcdctl endpoint hashkv",
///         _ => "whether a backup was restored",
///     }
/// }
///
/// let divergence = Divergence::WentBack { revision: 40, published: 45 };
/// assert_eq!(divergence.to_string(), "etcd went back from revision 45 to 40");
/// assert_eq!(hint(divergence), "whether a backup was restored");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Divergence {
    /// The members belong to another cluster.
    OtherCluster,
    /// The cluster is at an earlier revision than what was published: a backup was restored.
    WentBack {
        /// The cluster's revision, by a linearizable read.
        revision: Revision,
        /// The last revision published.
        published: Revision,
    },
    /// An [audit](super::EtcdSource::audit) has found other keys at this revision than were published.
    Differs {
        /// The revision.
        revision: Revision,
    },
    /// A revision that was published, or that had no change, has another content: a backup was restored, and
    /// written to since.
    Rewritten {
        /// The revision.
        revision: Revision,
    },
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherCluster => f.write_str("the endpoints lead to another cluster"),
            Self::WentBack {
                revision,
                published,
            } => write!(f, "etcd went back from revision {published} to {revision}"),
            Self::Differs { revision } => {
                write!(f, "the keys at revision {revision} are not those of etcd")
            }
            Self::Rewritten { revision } => {
                write!(f, "revision {revision} of etcd is not what it was")
            }
        }
    }
}

/// What a source does after etcd's history was replaced: for
/// [`EtcdSource::on_divergence`](super::EtcdSource::on_divergence).
///
/// ```no_run
/// use kvwatch_etcd::source::{EtcdSource, OnDivergence, SourceEnd};
///
/// # async fn index(hub: kvwatch::Hub) {}
/// # async fn run() -> Result<(), kvwatch_etcd::source::ConnectError> {
/// // This program keeps an index of etcd's keys on disk, and must then build it anew.
/// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
/// let source = source.on_divergence(OnDivergence::End);
/// let (hub, _source, driver) = source.connect().await?;
/// tokio::spawn(index(hub));
/// if let SourceEnd::Diverged(divergence) = driver.run().await {
///     eprintln!("the index is out of date: {divergence}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDivergence {
    /// Watchers end with [`SourceReset`](EndReason::SourceReset), and there is a new hub.
    #[default]
    NewHub,
    /// The hub stays. Watchers get a lag that heals, and then the difference. Use it if backups are restored
    /// with later revisions (`--bump-revision`).
    ///
    /// If the new history is not later than what was published, this is [`NewHub`](Self::NewHub). If the
    /// difference has more than 100,000 changes, or the source [keeps no keys](super::SourceCache::Nothing),
    /// watchers get only the lag.
    Resync,
    /// Watchers end with [`SourceReset`](EndReason::SourceReset), and the driver with
    /// [`SourceEnd::Diverged`].
    End,
}

/// Why a source has ended. After any other error it tries again, and
/// [`SourceHandle::status`](super::SourceHandle::status) shows the error.
///
/// ```
/// use kvwatch::EndReason;
/// use kvwatch_etcd::source::SourceEnd;
///
/// /// Whether a new source may do better than the one that has ended.
/// fn is_worth_a_restart(end: &SourceEnd) -> bool {
///     matches!(end, SourceEnd::Diverged(_) | SourceEnd::Engine(_))
/// }
///
/// assert!(is_worth_a_restart(&SourceEnd::Engine(EndReason::Failed)));
/// assert!(!is_worth_a_restart(&SourceEnd::Closed));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SourceEnd {
    /// [`SourceHandle::close`](super::SourceHandle::close) was called.
    Closed,
    /// etcd refuses the watch.
    Refused {
        /// etcd's reason.
        reason: String,
    },
    /// etcd's history was replaced, and the option was [`OnDivergence::End`].
    Diverged(Divergence),
    /// The engine has ended: its dispatcher failed, or could not be started again.
    Engine(EndReason),
}

impl fmt::Display for SourceEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the source was closed"),
            Self::Refused { reason } => write!(f, "etcd refuses the watch: {reason}"),
            Self::Diverged(divergence) => write!(f, "etcd's history was replaced: {divergence}"),
            Self::Engine(reason) => write!(f, "the engine has ended: {reason}"),
        }
    }
}

/// The error of [`SourceHandle::sync`](super::SourceHandle::sync) and
/// [`SourceMirror::sync`](super::SourceMirror::sync).
///
/// ```
/// use kvwatch::mirror::View;
/// use kvwatch_etcd::source::{SourceMirror, SyncError};
///
/// /// The newest state, or an older one if the read of etcd fails.
/// async fn read(mirror: &SourceMirror) -> Result<Option<View>, SyncError> {
///     match mirror.sync().await {
///         Err(SyncError::Etcd(_)) => Ok(mirror.view()),
///         synced => synced.map(Some),
///     }
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SyncError {
    /// etcd did not answer the read.
    #[error("etcd did not say where it is: {:?}: {}", .0.code(), .0.message())]
    Etcd(#[source] Box<tonic::Status>),
    /// The hub has ended before it had the revision, or etcd's history was replaced meanwhile.
    #[error("{0}")]
    Hub(#[source] WaitError),
    /// The mirror has ended before it had the revision.
    #[error("{0}")]
    Mirror(#[source] MirrorWaitError),
    /// The watch did not reach this revision [in time](super::EtcdSource::silence), and the member does not say
    /// whether it has more to send. [`EtcdSource::fence`](super::EtcdSource::fence) helps: see
    /// [which servers need it](https://github.com/kvwatch/kvwatch/blob/main/docs/etcd/reference/source.md#waiting-for-a-revision).
    #[error(
        "etcd does not say whether its watch has reached revision {wanted}: give the source a key to \
         write, with EtcdSource::fence"
    )]
    NoProgress {
        /// The revision that etcd had.
        wanted: Revision,
    },
    /// The mirror has a key whose value is too large to be read.
    #[error("{0}")]
    ValueTooLarge(#[source] ValueTooLarge),
}

impl SyncError {
    /// Whether etcd's history was replaced.
    pub(crate) fn is_reset(&self) -> bool {
        let reason = match self {
            Self::Hub(WaitError::Closed { reason, .. }) => reason,
            Self::Mirror(MirrorWaitError::Closed {
                end: MirrorEnd::Watch(reason),
                ..
            }) => reason,
            _ => return false,
        };
        *reason == EndReason::SourceReset
    }
}
