//! Signed tokens, which our server and etcd accept from each other.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvwatch_etcd::RequestError;
use kvwatch_etcd::wire::etcdserverpb::RangeRequest;
use kvwatch_tests::etcd::{Client, EtcdProcess, Etcdctl, ServerProcess};
use tonic::Status;

use super::PROGRAM;
use crate::permissions::log_in;

/// Makes a key pair in the files `NAME.key` and `NAME.pub`.
fn key(folder: &Path, name: &str, command: &str) {
    let openssl = |arguments: String| {
        let mut openssl = Command::new("openssl");
        let output = openssl
            .args(arguments.split(' '))
            .current_dir(folder)
            .output();
        assert!(output.unwrap().status.success(), "{arguments}");
    };
    openssl(format!("{command} -out {name}.key"));
    openssl(format!("pkey -in {name}.key -pubout -out {name}.pub"));
}

/// Enables logins with the user root.
fn enable(address: &str) {
    let etcdctl = Etcdctl::new(address);
    drop(etcdctl.run(&["user", "add", "root:secret"]));
    drop(etcdctl.run(&["auth", "enable"]));
}

async fn read(client: &Client, token: &str) -> Result<(), Status> {
    let client = client.with_token(token);
    let request = client.request(RangeRequest {
        key: "a".into(),
        ..RangeRequest::default()
    });
    client.kv().range(request).await.map(drop)
}

#[tokio::test]
async fn signed_tokens_are_good_at_etcd_and_here() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    key(
        folder,
        "rsa",
        "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048",
    );
    key(
        folder,
        "ec",
        "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256",
    );
    key(folder, "sec1", "ecparam -name secp384r1 -genkey -noout");
    fs::write(folder.join("secret.key"), "a long secret").unwrap();
    let path = |file: &str| folder.join(file).to_str().unwrap().to_owned();
    for (method, name) in [
        ("RS256", "rsa"),
        ("PS512", "rsa"),
        ("ES256", "ec"),
        ("ES384", "sec1"),
        ("HS256", "secret"),
    ] {
        let private = path(&format!("{name}.key"));
        let option = format!("jwt,sign-method={method},priv-key={private},ttl=10m");
        let ours = ServerProcess::start(PROGRAM, &["--auth-token", &option]);
        let etcd = EtcdProcess::start_with("http", &["--auth-token", &option]);
        let clients = [ours.address(), etcd.address()].map(Client::connect);
        let clients: [Client; 2] = futures::future::join_all(clients).await.try_into().unwrap();
        enable(ours.address());
        enable(etcd.address());
        for issuer in &clients {
            let token = log_in(issuer, "root", "secret").await.unwrap();
            for client in &clients {
                let revision = read(client, &token).await;
                assert!(revision.is_ok(), "{method}: {revision:?}");
            }
        }
    }
}

/// As at etcd, they are good until users, roles or permissions change.
#[tokio::test]
async fn signed_tokens_are_checked_without_the_private_key() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    key(
        folder,
        "rsa",
        "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048",
    );
    let path = |file: &str| folder.join(file).to_str().unwrap().to_owned();
    let both = format!(
        "jwt,pub-key={},priv-key={},sign-method=RS256",
        path("rsa.pub"),
        path("rsa.key")
    );
    let public = format!("jwt,pub-key={},sign-method=RS256", path("rsa.pub"));
    let issuer = ServerProcess::start(PROGRAM, &["--auth-token", &both]);
    let checker = ServerProcess::start(PROGRAM, &["--auth-token", &public]);
    enable(issuer.address());
    enable(checker.address());
    let [issuer, checker] = [issuer.address(), checker.address()].map(Client::connect);
    let (issuer, checker) = (issuer.await, checker.await);
    let token = log_in(&issuer, "root", "secret").await.unwrap();
    read(&checker, &token).await.unwrap();
    let refused = log_in(&checker, "root", "secret").await.unwrap_err();
    assert!(refused.message().contains("verify-only"), "{refused}");
    let forged = format!("{}x", &token[..token.len() - 1]);
    for client in [&issuer, &checker] {
        let refused = read(client, &forged).await.unwrap_err();
        assert_eq!(refused.message(), RequestError::InvalidToken.message());
    }
}
