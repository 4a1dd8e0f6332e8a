//! Logins by the name in a client's certificate, and certificates that are revoked.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvwatch_tests::etcd::{Certificates, EtcdProcess, Etcdctl, ServerProcess};
use kvwatch_tests::{eventually, in_time};

use super::{PROGRAM, compare};

/// A client that shows one of the certificates.
fn etcdctl(address: &str, certificates: &Certificates, name: &str) -> Etcdctl {
    let [ca, cert, key] = ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")]
        .map(|file| certificates.path(file).to_owned());
    let address = format!("https://{address}");
    Etcdctl::new(&address).with(&["--cacert", &ca, "--cert", &cert, "--key", &key])
}

/// The name in the certificate is `client`.
const COMMANDS: &str = "\
user add root:secret
user add client --no-password
role add reader
role grant-permission reader read a
user grant-role client reader
put a 1
auth enable
get a
get b
put a 2
user get client
user get root
user list
root:secret> put b 1
root:secret> user revoke-role client reader
get a
root:secret> user grant-role client root
put b 2
user delete root
user delete client
get a
user list
";

#[test]
fn certificates_log_in_as_at_etcd() {
    in_time(|| {
        let certificates = Certificates::new();
        let ours = ServerProcess::start(PROGRAM, &certificates.server());
        let etcd = EtcdProcess::start_tls(&certificates);
        let addresses = [ours.address(), etcd.address()];
        compare(
            &addresses.map(|address| etcdctl(address, &certificates, "client")),
            COMMANDS,
        );
    });
}

/// Returns etcd's flags for TLS with a CA for clients.
fn etcds_flags(certificates: &Certificates) -> [&str; 6] {
    let [cert, key, ca] =
        ["server.pem", "server.key", "ca.pem"].map(|name| certificates.path(name));
    [
        "--cert-file",
        cert,
        "--key-file",
        key,
        "--trusted-ca-file",
        ca,
    ]
}

/// Makes the name in the certificate a user with every permission.
const CLIENT_IS_ROOT: &str = "\
user add root:secret
user add client:secret
user grant-role root root
user grant-role client root
put a 1
auth enable
get a
put a 2
user list
client:secret> get a
";

#[test]
fn etcds_flags_need_client_cert_auth_for_logins() {
    in_time(|| {
        let certificates = Certificates::new();
        for (switch, logs_in) in [
            (&[][..], false),
            (&["--client-cert-auth=false"], false),
            (&["--client-cert-auth"], true),
        ] {
            let flags = [&etcds_flags(&certificates)[..], switch].concat();
            let ours = ServerProcess::start(PROGRAM, &flags);
            let etcd = EtcdProcess::start_with("https", &flags);
            let clients = [ours.address(), etcd.address()]
                .map(|address| etcdctl(address, &certificates, "client"));
            compare(&clients, CLIENT_IS_ROOT);
            let read = clients[0].output(&["get", "a"]);
            assert_eq!(read.status.success(), logs_in, "{switch:?}");
        }
    });
}

/// A server that demands both keeps doing so.
#[test]
fn users_of_a_file_need_their_passwords() {
    in_time(|| {
        let certificates = Certificates::new();
        let users = Path::new(certificates.path("ca.pem")).with_file_name("users");
        fs::write(&users, "client:secret").unwrap();
        let users = ["--user-file", users.to_str().unwrap()];
        let server = ServerProcess::start(PROGRAM, &[&certificates.server()[..], &users].concat());
        let etcdctl = etcdctl(server.address(), &certificates, "client");
        assert!(etcdctl.fail(&["get", "a"]).contains("user name is empty"));
        assert_eq!(
            etcdctl.run(&["--user", "client:secret", "put", "a", "1"]),
            "OK\n"
        );
    });
}

/// Revokes certificates with the tools of a CA, and writes the list to `crl.pem`.
fn revoke(folder: &Path, names: &[&str]) {
    let settings = "[ca]\ndefault_ca = own\n[own]\ndatabase = index\ncrlnumber = number\ndefault_md = sha256\n\
                    default_crl_days = 1\ncrl_extensions = extensions\n[extensions]\n\
                    authorityKeyIdentifier = keyid:always\n";
    fs::write(folder.join("ca.conf"), settings).unwrap();
    fs::write(folder.join("index"), "").unwrap();
    fs::write(folder.join("number"), "01\n").unwrap();
    let run = |arguments: &[&str]| {
        let mut openssl = Command::new("openssl");
        openssl.args([
            "ca", "-config", "ca.conf", "-cert", "ca.pem", "-keyfile", "ca.key",
        ]);
        let output = openssl
            .args(arguments)
            .current_dir(folder)
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}");
    };
    for name in names {
        run(&["-revoke", &format!("{name}.pem")]);
    }
    run(&["-gencrl", "-out", "next.pem"]);
    fs::rename(folder.join("next.pem"), folder.join("crl.pem")).unwrap();
}

#[test]
fn revoked_certificates_are_refused() {
    in_time(|| {
        let certificates = Certificates::new();
        let folder = Path::new(certificates.path("ca.pem")).parent().unwrap();
        revoke(folder, &["proxy"]);
        let list = folder.join("crl.pem");
        let list = ["--client-crl-file", list.to_str().unwrap()];
        let server = ServerProcess::start(PROGRAM, &[&certificates.server()[..], &list].concat());
        let client = |name| {
            etcdctl(server.address(), &certificates, name)
                .with(&["--command-timeout=1s", "--dial-timeout=1s"])
        };
        assert_eq!(client("client").run(&["put", "a", "1"]), "OK\n");
        drop(client("proxy").fail(&["get", "a"]));
        // The list is read again.
        revoke(folder, &["client"]);
        eventually("the new list counts", || {
            !client("client").output(&["get", "a"]).status.success()
        });
        assert_eq!(client("proxy").run(&["get", "a"]), "a\n1\n");
    });
}

#[test]
fn clients_may_have_a_trusted_certificate() {
    in_time(|| {
        let certificates = Certificates::new();
        let server = ServerProcess::start(PROGRAM, &certificates.server());
        let client = etcdctl(server.address(), &certificates, "ca")
            .with(&["--command-timeout=5s", "--dial-timeout=5s"]);
        assert_eq!(client.run(&["put", "a", "1"]), "OK\n");
        // Those of another CA have the same names.
        let others = Certificates::new();
        let client = etcdctl(server.address(), &others, "ca").with(&[
            "--cacert",
            certificates.path("ca.pem"),
            "--command-timeout=1s",
            "--dial-timeout=1s",
        ]);
        drop(client.fail(&["get", "a"]));
    });
}
