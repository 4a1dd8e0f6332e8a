//! A source that logs in.

use std::time::Duration;

use kvwatch::Watcher;
use kvwatch_etcd::source::SourceState;
use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, PutRequest};
use kvwatch_tests::etcd::{Certificates, Client, Cluster, Etcdctl, ServerProcess, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::address;

/// Puts a key in the name of root, with a new token. Returns the revision.
async fn put_as_root(client: &Client) -> u64 {
    let login = AuthenticateRequest {
        name: "root".to_owned(),
        password: "secret".to_owned(),
    };
    let put = PutRequest {
        key: "k/a".into(),
        ..PutRequest::default()
    };
    loop {
        let answer = client.auth().authenticate(login.clone()).await.unwrap();
        let client = client.with_token(&answer.into_inner().token);
        match client.kv().put(client.request(put.clone())).await {
            // On a busy machine the token has run out already.
            Err(status) if status.code() == Code::Unauthenticated => {}
            written => {
                let header = written.unwrap().into_inner().header.unwrap();
                return header.revision.cast_unsigned();
            }
        }
    }
}

/// An etcd that knows root, and has authentication off; and clients of it.
async fn start() -> (Cluster, Etcdctl, Client) {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints()[0];
    let etcdctl = Etcdctl::new(endpoint);
    let _added = etcdctl.run(&["user", "add", "root:secret"]);
    let _granted = etcdctl.run(&["user", "grant-role", "root", "root"]);
    let client = Client::connect(address(endpoint)).await;
    (cluster, etcdctl, client)
}

/// A source can be told its user before, and needs none after.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_authentication_is_switched_on_and_off_below_a_source() {
    let (cluster, etcdctl, client) = start().await;
    let source = || patient_source(cluster.endpoints()).prefix("k/");
    let with_user = source().user("root", "secret").connect().await.unwrap();
    let without = source().connect().await.unwrap();
    let [mut with_user, mut without] = [with_user, without].map(|(hub, handle, driver)| {
        (
            hub.watch("k/a").unwrap(),
            handle,
            tokio::spawn(driver.run()),
        )
    });
    let mut written = vec![client.put("k/a", "1").await.unwrap().cast_unsigned()];

    let _enabled = etcdctl.run(&["auth", "enable"]);
    written.push(put_as_root(&client).await);
    let next = |watcher: &mut Watcher| watcher.recv_timeout(HANG).unwrap().revision();
    for revision in &written {
        assert_eq!(next(&mut with_user.0), *revision);
    }
    eventually("it has no user", || {
        matches!(without.1.status().state, SourceState::Away { .. })
    });
    let _disabled = etcdctl.run(&["--user", "root:secret", "auth", "disable"]);
    written.push(client.put("k/a", "2").await.unwrap().cast_unsigned());
    for revision in &written {
        assert_eq!(next(&mut without.0), *revision);
    }
    assert_eq!(next(&mut with_user.0), written[2]);
    for (_, handle, _) in [with_user, without] {
        assert!(handle.sync().await.unwrap() >= written[2]);
        assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_tokens_run_out_unnoticed() {
    let (cluster, etcdctl, client) = start().await;
    let _enabled = etcdctl.run(&["auth", "enable"]);
    let mut link = Link::to(address(&cluster.endpoints()[0])).await;
    let source = patient_source([link.url()]).prefix("k/");
    let source = source.user("root", "secret").fence("k/fence");
    let (hub, handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let mut watcher = hub.watch("k/a").unwrap();
    for round in 0..3 {
        // Longer than a token lives.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        if round == 1 {
            link.cut().await;
        }
        let written = put_as_root(&client).await;
        assert!(handle.sync().await.unwrap() >= written);
        assert_eq!(watcher.recv().unwrap().revision(), written);
    }
    assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_authenticates_itself_over_tls() {
    let certificates = Certificates::new();
    let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &certificates.server());
    let read = |name: &str| std::fs::read(certificates.path(name)).unwrap();
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read("ca.pem")));
    let url = format!("https://{}", server.address());
    let source = || patient_source([&url]).everything();
    assert!(
        source().tls(tls.clone()).connect().await.is_err(),
        "it has no certificate"
    );
    let identity = Identity::from_pem(read("client.pem"), read("client.key"));
    let connected = source().tls(tls.identity(identity)).connect().await;
    assert_eq!(connected.unwrap().0.revision(), 1);
}
