//! The meaning of a member's version and of its errors.
//!
//! A *refusal* is an error that the same request would get again, such as "permission denied". A refusal is *final* if
//! it ends the source. For example, "etcdserver: key is not provided" is final. "etcdserver: authentication failed" is
//! not, because an operator can correct the user's password at etcd.

use tonic::{Code, Status};

/// What a member can do, according to its version. All flags are false if the version is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Abilities {
    /// Answers progress requests reliably. Before 3.4.31 and 3.5.13, the response may overtake events or never
    /// arrive.
    pub(crate) answers_progress: bool,
    /// Keeps the deletes of the revision at which it was compacted.
    #[cfg_attr(
        not(feature = "proxy"),
        allow(dead_code, reason = "the proxy reads it")
    )]
    pub(crate) keeps_deletes: bool,
    /// Sends [previous values](super::previous) much more slowly than it reads them in batches.
    pub(super) prefers_batches: bool,
}

impl Abilities {
    pub(crate) fn of(version: &str) -> Self {
        let mut numbers = version.split(['.', '-', '+']).map(str::parse::<u32>);
        let mut next = || numbers.next().and_then(Result::ok).unwrap_or(0);
        let version = [next(), next(), next()];
        // A fix is in 3.4 and 3.5 from these patch releases on, and in every later series.
        let has = |in_3_4: u32, in_3_5: u32| match version {
            [3, 4, patch] => patch >= in_3_4,
            [3, 5, patch] => patch >= in_3_5,
            [major, minor, _] => (major, minor) > (3, 5),
        };
        Self {
            answers_progress: has(31, 13),
            keeps_deletes: has(36, 18),
            prefers_batches: matches!(version, [3, 4, _]),
        }
    }
}

/// Whether a call was refused, and would be refused again.
pub(super) fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
    )
}

/// Whether the error comes from etcd, or from a server that is built on this crate.
fn is_from_etcd(status: &Status) -> bool {
    ["etcdserver: ", "kvwatch: "]
        .iter()
        .any(|name| status.message().contains(name))
}

/// Turns a refusal that does not come from etcd into `UNAVAILABLE`, so that the source retries.
///
/// Such a refusal says nothing about the cluster: an ingress may have lost its route, or another program may have
/// taken over the address.
pub(crate) fn from_etcd(status: Status) -> Status {
    if !is_refusal(&status) || is_from_etcd(&status) {
        return status;
    }
    let (code, message) = (status.code(), status.message());
    Status::unavailable(format!(
        "something else than etcd answers at this address: {code:?}: {message}"
    ))
}

/// Whether etcd refuses the watch itself, so that a retry cannot succeed.
pub(super) fn is_final(status: &Status) -> bool {
    is_from_etcd(status)
        && match status.code() {
            Code::Unimplemented => true,
            // etcd also uses this code for a wrong password or a missing token. Those are not final: an operator
            // can correct the password, or switch authentication off.
            Code::InvalidArgument => !status.message().contains("auth") && !lacks_user(status),
            _ => false,
        }
}

/// Whether a call may have been refused for its token. Versions of etcd say it in different ways.
pub(super) fn may_be_old_token(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unauthenticated | Code::PermissionDenied
    ) || status.message().contains("revision of auth store is old")
        // Authentication was switched on after the login, so the connection has no token yet.
        || lacks_user(status)
}

/// Whether a call was refused because it has no token, and etcd has authentication on.
fn lacks_user(status: &Status) -> bool {
    status.message().contains("user name is empty")
}

/// Whether a read was refused because etcd has compacted its revision.
pub(crate) fn is_compacted(status: &Status) -> bool {
    // `etcd grpc-proxy` passes the message on without its code.
    matches!(status.code(), Code::OutOfRange | Code::Unknown)
        && status.message().contains("compacted")
}

/// Whether a response exceeded the message size limit of this client or of the server.
pub(super) fn is_too_large(status: &Status) -> bool {
    match status.code() {
        // tonic reports this client's limit with the code that etcd uses for a compacted revision.
        Code::OutOfRange => !is_compacted(status),
        // The server reports its limit with the code that it also uses for a full database.
        Code::ResourceExhausted => status.message().contains("larger than max"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abilities_follow_from_the_version() {
        let can = |version: &str, answers_progress, keeps_deletes| {
            let expected = Abilities {
                answers_progress,
                keeps_deletes,
                prefers_batches: version.starts_with("3.4."),
            };
            assert_eq!(Abilities::of(version), expected, "{version}");
        };
        for version in ["3.4.36", "3.5.18", "3.6.0", "3.6.0-rc.1", "4.0.0"] {
            can(version, true, true);
        }
        for version in ["3.4.31", "3.5.13", "3.5.17"] {
            can(version, true, false);
        }
        for version in ["3.4.23", "3.4.30", "3.5.12", "3.3.99", "", "unknown"] {
            can(version, false, false);
        }
    }

    #[test]
    fn only_refusals_by_etcd_count() {
        let invalid = Status::invalid_argument("etcdserver: key is not provided");
        let unsupported = Status::unimplemented("kvwatch: the store does not support this");
        for own in [invalid, unsupported] {
            assert!(is_final(&own));
            assert_eq!(from_etcd(own.clone()).code(), own.code());
        }
        let no_route = "grpc-status header missing, mapped from HTTP status code 404";
        let strangers = [
            Status::unimplemented(no_route),
            Status::unimplemented(""),
            Status::invalid_argument("unknown tenant"),
            Status::permission_denied("mapped from HTTP status code 403"),
        ];
        for stranger in strangers {
            assert!(!is_final(&stranger));
            assert_eq!(from_etcd(stranger).code(), Code::Unavailable);
        }
        let login = Status::invalid_argument("etcdserver: authentication failed");
        assert!(!is_final(&login));
        assert_eq!(from_etcd(login).code(), Code::InvalidArgument);
    }
}
