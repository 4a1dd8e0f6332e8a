//! Members that do not tell their version, or not what they can do.

use std::time::Duration;

use kvwatch_etcd::source::SyncError;
use kvwatch_tests::etcd::{Client, Cluster, Etcdctl, ServerProcess, patient_source};
use kvwatch_tests::{HANG, eventually};
use tokio::time::timeout;

use super::grpc_proxy::GrpcProxy;
use super::relay::{Answers, Relay};

/// Adds root, and a user who may only read these keys, and switches authentication on.
pub(in super::super) fn add_reader(etcdctl: &Etcdctl, prefix: &str) {
    for command in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["role", "add", "reader"],
        &[
            "role",
            "grant-permission",
            "reader",
            "read",
            prefix,
            "--prefix",
        ],
        &["user", "add", "watcher:secret"],
        &["user", "grant-role", "watcher", "reader"],
        &["auth", "enable"],
    ] {
        let _done = etcdctl.run(command);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connects_as_a_user_who_may_only_read() {
    for cluster in Cluster::of_each_version() {
        let endpoint = &cluster.endpoints()[0];
        let etcdctl = Etcdctl::new(endpoint);
        add_reader(&etcdctl, "k/");
        let relay = Relay::to(endpoint, Answers::GuardedStatus).await;
        let source = patient_source([relay.url()]).prefix("k/");
        let source = source.user("watcher", "secret");
        let (hub, _source, driver) = source.connect().await.unwrap();
        let _driving = tokio::spawn(driver.run());
        let mut watcher = hub.watch("k/a").unwrap();
        let _put = etcdctl.run(&["--user=root:secret", "put", "k/a", "1"]);
        assert_eq!(watcher.recv_timeout(HANG).unwrap().value().unwrap(), "1");
    }
}

/// It tells the version of the server behind it, and drops requests for progress.
#[tokio::test(flavor = "multi_thread")]
async fn sync_ends_behind_etcds_own_proxy() {
    let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let client = Client::connect(server.address()).await;
    let proxy = GrpcProxy::start(server.address()).await;
    let source = || patient_source([proxy.url()]).prefix("quiet/");
    let (_hub, without, driver) = source()
        .silence(Duration::from_secs(1))
        .connect()
        .await
        .unwrap();
    let _driving = tokio::spawn(driver.run());
    let written = client.put("busy", "1").await.unwrap().cast_unsigned();
    let refused = timeout(HANG, without.sync()).await.expect("it ends");
    let error = refused.unwrap_err();
    assert!(matches!(error, SyncError::NoProgress { wanted } if wanted >= written));
    assert!(error.to_string().contains("EtcdSource::fence"), "{error}");
    eventually("it gives no proof", || {
        without.source().freshness().is_none()
    });

    let fenced = source().fence("quiet/fence");
    let (_hub, fenced, driver) = fenced.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let written = client.put("busy", "2").await.unwrap().cast_unsigned();
    let synced = timeout(HANG, fenced.sync()).await;
    assert!(synced.expect("the fence is written").unwrap() >= written);
}
