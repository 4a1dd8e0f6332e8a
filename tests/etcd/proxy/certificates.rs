//! etcd takes the common name of a certificate for a user. The proxy's certificate must lend nobody its
//! permissions.

use std::process::Command;

use kvwatch_tests::etcd::{Certificates, Client, EtcdProcess, Etcdctl, ServerProcess};

use super::super::permissions::{Side, add_users, etcds_table, table};
use super::permissions::assert_same;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

/// The proxy's arguments for this certificate.
fn identity<'a>(certificates: &'a Certificates, [cert, key]: [&str; 2]) -> [&'a str; 6] {
    let [ca, cert, key] = ["ca.pem", cert, key].map(|name| certificates.path(name));
    [
        "--upstream-ca",
        ca,
        "--upstream-cert",
        cert,
        "--upstream-key",
        key,
    ]
}

#[test]
fn a_proxy_refuses_a_certificate_that_names_a_user_or_cannot_be_read() {
    let certificates = Certificates::new();
    let refusal = || {
        let output = Command::new(PROGRAM)
            .args(["--listen", "127.0.0.1:0"])
            .args(["--upstream", "https://127.0.0.1:1"])
            .args(identity(&certificates, ["client.pem", "client.key"]))
            .output()
            .unwrap();
        assert!(!output.status.success(), "it served");
        String::from_utf8(output.stderr).unwrap()
    };
    let errors = refusal();
    assert!(errors.contains("has a common name"), "{errors}");
    let no_certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    std::fs::write(certificates.path("client.pem"), no_certificate).unwrap();
    let errors = refusal();
    assert!(
        errors.contains("cannot use") && errors.contains("client.pem"),
        "{errors}"
    );
}

#[tokio::test]
async fn the_certificate_of_a_proxy_is_nobodys_permission() {
    let certificates = Certificates::new();
    let etcd = EtcdProcess::start_tls(&certificates);
    let [ca, cert, key] = ["ca.pem", "proxy.pem", "proxy.key"].map(|name| certificates.path(name));
    add_users(&Etcdctl::new(&etcd.url()).with(&[
        &format!("--cacert={ca}"),
        &format!("--cert={cert}"),
        &format!("--key={key}"),
    ]));
    let arguments = identity(&certificates, ["proxy.pem", "proxy.key"]);
    let proxy = ServerProcess::start_proxy_as("root:secret", PROGRAM, &etcd.url(), &arguments);
    let client = Client::connect(proxy.address()).await;
    let found = table(&[Side::new(&client).await]).await;
    // To a certificate without a name etcd says "permission denied" instead of "user name is empty".
    let expected = etcds_table().into_iter();
    let expected: Vec<_> = expected
        .map(|row| row.replace(" name ", " no   "))
        .collect();
    assert_same(&found, &expected);
}

#[test]
fn reads_upstream_pem_files_as_people_save_them() {
    let certificates = Certificates::new();
    let etcd = EtcdProcess::start_tls(&certificates);
    let directory = tempfile::tempdir().unwrap();
    let read = |name| std::fs::read_to_string(certificates.path(name)).unwrap();
    let utf16 = |name| {
        let text = format!("\u{feff}{}", read(name));
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))
    };
    let joined = format!("{}\u{feff}{}", read("client.pem"), read("ca.pem"));
    let arguments = [
        ("ca", joined.into_bytes()),
        ("cert", utf16("proxy.pem")),
        ("key", utf16("proxy.key")),
    ]
    .map(|(name, content)| {
        let file = directory.path().join(name);
        std::fs::write(&file, content).unwrap();
        format!("--upstream-{name}={}", file.display())
    });
    let arguments = arguments.each_ref().map(String::as_str);
    let proxy = ServerProcess::start_proxy(PROGRAM, &[etcd.url()], &arguments);
    assert_eq!(
        Etcdctl::new(proxy.address()).run(&["put", "a", "1"]),
        "OK\n"
    );
}
