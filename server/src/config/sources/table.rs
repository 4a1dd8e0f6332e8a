//! Every setting of etcd 3.4 to 3.7 and of Bitnami's image, and how the server treats it.
//!
//! A setting that restricts access is obeyed, or the start fails. It never belongs to [`Class::NoEffect`].

/// How the server treats a setting of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The server has a flag of this name.
    Obeyed,
    /// The same, and the flag restricts access.
    Restricts,
    /// Whether clients need a certificate, and log in by its name.
    ClientCertificates,
    /// The members of the cluster.
    Members,
    /// Turns debug logging on.
    Debug,
    /// Concerns other members, or etcd's internals.
    NoEffect,
    /// The same for a flag that takes no value.
    NoEffectSwitch,
    /// The server behaves as with these values. Any other value fails the start, with this remedy.
    Only(&'static [&'static str], &'static str),
}

const TLS_VERSIONS: &str = "the server speaks TLS 1.2 and 1.3: leave it out";

/// The names omit `experimental-`. Keys of a file's sections have the names of their flags.
const TABLE: &[(Class, &str)] = &[
    (
        Class::Obeyed,
        "advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention \
         bcrypt-cost cors data-dir listen-client-urls listen-metrics-urls log-format log-level \
         max-concurrent-streams max-request-bytes max-txn-ops name quota-backend-bytes \
         watch-progress-notify-interval",
    ),
    (
        Class::Restricts,
        "auto-tls cert-file cipher-suites client-crl-file enable-grpc-gateway host-whitelist key-file \
         listen-client-http-urls trusted-ca-file",
    ),
    (Class::ClientCertificates, "client-cert-auth"),
    (Class::Members, "initial-cluster"),
    (Class::Debug, "debug"),
    (
        Class::Only(
            &[],
            "sign the clients' certificates with a CA of their own, and name it with --trusted-ca-file",
        ),
        "allowed-cn allowed-hostname client-cert-allowed-cn client-cert-allowed-hostname",
    ),
    (
        Class::Only(
            &[],
            "the server is a cluster of one member, and finds no others: leave it out",
        ),
        "discovery discovery-endpoints discovery-srv discovery-token",
    ),
    (
        // YAML reads a bare `off` as false.
        Class::Only(
            &["off", "false"],
            "for a proxy in front of a cluster, name its members with --upstream",
        ),
        "proxy",
    ),
    (Class::Only(&["tls1.2"], TLS_VERSIONS), "tls-min-version"),
    (Class::Only(&["tls1.3"], TLS_VERSIONS), "tls-max-version"),
    // Bitnami's image reads a variable from the file that `NAME_FILE` names.
    (
        Class::Only(
            &[],
            "set the variable without the last _FILE to the content of that file",
        ),
        "auto-tls-file cert-file-file client-cert-auth-file key-file-file listen-client-urls-file \
         trusted-ca-file-file",
    ),
    // Other members, and how they find each other. So is every name that starts with `peer-`.
    (
        Class::NoEffect,
        "discovery-cacert discovery-cert discovery-dial-timeout discovery-fallback discovery-keepalive-time \
         discovery-keepalive-timeout discovery-key discovery-password discovery-proxy \
         discovery-request-timeout discovery-srv-name discovery-user downgrade-check-time election-timeout \
         heartbeat-interval initial-advertise-peer-urls initial-cluster-state initial-cluster-token \
         listen-peer-urls max-learners raft-read-timeout raft-write-timeout snapshot-catch-up-entries \
         snapshot-catchup-entries wait-cluster-ready-timeout",
    ),
    (
        Class::NoEffectSwitch,
        "discovery-insecure-skip-tls-verify discovery-insecure-transport force-new-cluster \
         initial-election-tick-advance next-cluster-version-compatible peer-auto-tls peer-client-cert-auth \
         peer-skip-client-san-verification pre-vote skip-client-san-verification strict-reconfig-check",
    ),
    // etcd's storage.
    (
        Class::NoEffect,
        "backend-batch-interval backend-batch-limit backend-bbolt-freelist-type \
         bootstrap-defrag-threshold-megabytes compact-hash-check-time compaction-batch-limit \
         compaction-sleep-interval corrupt-check-time feature-gates max-snapshots max-wals snapshot-count \
         wal-dir",
    ),
    (
        Class::NoEffectSwitch,
        "compact-hash-check-enabled enable-lease-checkpoint enable-lease-checkpoint-persist \
         initial-corrupt-check memory-mlock stop-grpc-service-on-defrag txn-mode-write-with-shared-buffer \
         unsafe-no-fsync",
    ),
    // Logs and traces.
    (
        Class::NoEffect,
        "distributed-tracing-address distributed-tracing-instance-id distributed-tracing-sampling-rate \
         distributed-tracing-service-name log-output log-outputs log-package-levels log-rotation-config-json \
         logger metrics warning-apply-duration warning-unary-request-duration",
    ),
    (
        Class::NoEffectSwitch,
        "enable-distributed-tracing enable-log-rotation enable-pprof",
    ),
    // Tuning of connections, and the certificates that etcd makes or shows as a client.
    (
        Class::NoEffect,
        "client-cert-file client-key-file grpc-additional-server-options grpc-keepalive-interval \
         grpc-keepalive-min-time grpc-keepalive-timeout self-signed-cert-validity",
    ),
    (
        Class::NoEffectSwitch,
        "socket-reuse-address socket-reuse-port",
    ),
    // The v2 API, and flags that etcd itself ignores.
    (
        Class::NoEffect,
        "enable-v2v3 proxy-dial-timeout proxy-failure-wait proxy-read-timeout proxy-refresh-interval \
         proxy-write-timeout v2-deprecation",
    ),
    (
        Class::NoEffectSwitch,
        "cluster-active-size cluster-remove-delay cluster-sync-interval enable-v2 force max-result-buffer \
         max-retry-attempts retry-interval snapshot vv",
    ),
];

/// Returns `None` if etcd has no such setting.
pub(super) fn class(name: &str) -> Option<Class> {
    let name = name.trim_start_matches("experimental-");
    let mut rows = TABLE.iter();
    let row = rows.find(|(_, names)| names.split(' ').any(|listed| listed == name));
    let of_peers = name.starts_with("peer-").then_some(Class::NoEffect);
    row.map(|(class, _)| *class).or(of_peers)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_setting_has_one_class() {
        let mut seen = BTreeSet::new();
        for name in TABLE.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(!name.is_empty() && seen.insert(name), "{name:?}");
        }
    }
}
