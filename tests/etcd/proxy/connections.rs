//! The connections of a proxy to a member.

use std::process::Command;

use futures::{StreamExt, stream};
use kvwatch_etcd::wire::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Certificates, Client, EtcdProcess, ServerProcess, until_answered};
use tokio::time::timeout;

use super::proxy;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

#[tokio::test(flavor = "multi_thread")]
async fn forwards_more_streams_than_one_connection_takes() {
    let etcd = EtcdProcess::start_with("http", &["--max-concurrent-streams", "10"]);
    let proxy = proxy(&[etcd.url()], &[]);
    let client = Client::connect(proxy.address()).await;
    until_answered(async || client.revision().await).await;
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    client.lease().lease_grant(grant).await.unwrap();
    let keep_alive = async |_| {
        let requests = stream::iter([LeaseKeepAliveRequest { id: 7 }]).chain(stream::pending());
        let responses = client.lease().lease_keep_alive(requests).await;
        let mut responses = responses.unwrap().into_inner();
        assert_eq!(responses.message().await.unwrap().unwrap().ttl, 600);
        responses
    };
    let opening = futures::future::join_all((0..35).map(keep_alive));
    let _open = timeout(HANG, opening).await.expect("each stream opens");
    let put = timeout(HANG, client.put("a", "1")).await;
    put.expect("a response").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn trusts_the_system_without_a_named_ca() {
    let certificates = Certificates::new();
    let etcd = EtcdProcess::start_tls(&certificates);
    let [ca, cert, key] = ["ca.pem", "proxy.pem", "proxy.key"].map(|name| certificates.path(name));
    let system = format!("SSL_CERT_FILE={ca}");
    let line = ["env", &system, PROGRAM, "--upstream", &etcd.url()];
    let identity = ["--upstream-cert", cert, "--upstream-key", key];
    let proxy = ServerProcess::start_line(&[&line[..], &identity].concat());
    let client = Client::connect(proxy.address()).await;
    until_answered(async || client.put("a", "1").await).await;
}

#[test]
fn refusals_of_members_repeat_no_secret() {
    for member in [
        "root:secret@127.0.0.1:1",
        "http://root:secret@127.0.0.1",
        "http://root:secret,secret@127.0.0.1:1",
        "127.0.0.1:1?password=secret",
        "http://127.0.0.1:1/secret",
    ] {
        let arguments = ["--listen", "127.0.0.1:0", "--upstream", member];
        let output = Command::new(PROGRAM).args(arguments).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(errors.contains("http://"), "{member}: {errors}");
        assert!(!errors.contains("secret"), "{member}: {errors}");
    }
}
