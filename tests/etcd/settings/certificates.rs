//! Revocation, rotation and resumption, and the certificates that are not supported.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use kvwatch_tests::etcd::{EtcdProcess, ServerProcess};
use kvwatch_tests::eventually;
use tempfile::TempDir;

use super::{Log, PROGRAM, curl, free_address, start};

const CA: &str = "-extfile ca.ext";
const LEAF: &str = "-extfile leaf.ext";

/// The files of a CA `root` and of the certificates below it: `NAME.pem` and `NAME.key`.
struct Pki(TempDir);

impl Pki {
    /// Starts with `server` and `client`.
    fn new() -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        pki.write("ca.ext", b"basicConstraints=critical,CA:true");
        pki.write("leaf.ext", b"subjectAltName=IP:127.0.0.1");
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        pki.openssl(&format!(
            "req -x509 {key} -subj /CN=root -keyout root.key -out root.pem"
        ));
        pki.issue("server", "root", LEAF);
        pki.issue("client", "root", LEAF);
        pki
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    /// Replaces a file at once, and preserves its modification time.
    fn write(&self, name: &str, content: &[u8]) {
        let mut file = File::create(self.path("next")).unwrap();
        file.write_all(content).unwrap();
        if let Ok(old) = fs::metadata(self.path(name)) {
            file.set_modified(old.modified().unwrap()).unwrap();
        }
        fs::rename(self.path("next"), self.path(name)).unwrap();
    }

    fn join(&self, name: &str, parts: &[&str]) {
        let parts = parts.iter().flat_map(|part| self.read(part));
        self.write(name, &parts.collect::<Vec<_>>());
    }

    fn openssl(&self, arguments: &str) {
        let mut openssl = Command::new("openssl");
        let output = openssl
            .args(arguments.split_whitespace())
            .current_dir(&self.0)
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
    }

    fn issue(&self, name: &str, ca: &str, extensions: &str) {
        self.issue_on("P-256", name, ca, extensions);
    }

    fn issue_on(&self, curve: &str, name: &str, ca: &str, extensions: &str) {
        let key =
            format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key");
        self.openssl(&format!("req {key} -subj /CN={name} -out request"));
        self.openssl(&format!(
            "x509 -req -in request -CA {ca}.pem -CAkey {ca}.key -CAcreateserial {extensions} -out {name}.pem"
        ));
    }

    /// Writes the list `CA.crl`, of version 1 or 2.
    fn revoke(&self, ca: &str, names: &[&str], version: u8) {
        let number = if version == 2 {
            "crlnumber = number"
        } else {
            ""
        };
        let settings = format!(
            "[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\n{number}\n"
        );
        self.write("ca.conf", settings.as_bytes());
        self.write("index", b"");
        self.write("number", b"01\n");
        let command = format!("ca -config ca.conf -cert {ca}.pem -keyfile {ca}.key");
        for name in names {
            self.openssl(&format!("{command} -revoke {name}.pem"));
        }
        self.openssl(&format!("{command} -gencrl -crldays 1 -out list"));
        self.write(&format!("{ca}.crl"), &self.read("list"));
    }

    /// The arguments of a server that trusts the CAs in one file, and reads the lists in another.
    fn arguments(&self, trusted: &str, lists: Option<&str>) -> Vec<String> {
        let files = [
            ("cert", "server.pem"),
            ("key", "server.key"),
            ("client-ca", trusted),
        ];
        let files = files
            .into_iter()
            .chain(lists.map(|file| ("client-crl-file", file)));
        files
            .map(|(flag, file)| format!("--{flag}={}", self.path(file)))
            .collect()
    }

    fn server(&self, trusted: &str, lists: Option<&str>) -> (ServerProcess, Log) {
        Log::of_server(&words(&self.arguments(trusted, lists)))
    }

    /// Whether a client with this certificate gets a response.
    fn is_served(&self, address: &str, name: &str) -> bool {
        let [cert, key] = ["pem", "key"].map(|kind| self.path(&format!("{name}.{kind}")));
        curl(
            &format!("https://{address}/"),
            &["--cert", &cert, "--key", &key],
        )
        .0 != 0
    }
}

fn words(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

#[test]
fn reads_pem_files_as_people_save_them() {
    let pki = Pki::new();
    pki.issue("revoked", "root", LEAF);
    pki.revoke("root", &["revoked"], 2);
    pki.openssl("crl -in root.crl -outform DER -out der.crl");
    pki.write("comment", b"# M\xfcller's CA, in Latin-1\r\n");
    pki.write("mark", "\u{feff}".as_bytes());
    pki.join("trusted", &["comment", "server.pem", "mark", "root.pem"]);
    for name in ["server.pem", "server.key", "root.crl"] {
        let text = format!("\u{feff}{}", String::from_utf8(pki.read(name)).unwrap());
        let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        pki.write(name, &utf16);
    }
    let signing = format!(
        "--auth-token=jwt,sign-method=ES256,priv-key={}",
        pki.path("server.key")
    );
    for list in ["root.crl", "der.crl"] {
        let mut arguments = pki.arguments("trusted", Some(list));
        arguments.push(signing.clone());
        let (server, _log) = Log::of_server(&words(&arguments));
        assert!(pki.is_served(server.address(), "client"), "{list}");
        assert!(!pki.is_served(server.address(), "revoked"), "{list}");
    }
}

#[test]
fn refuses_clients_of_a_revoked_intermediate() {
    let pki = Pki::new();
    pki.issue("middle", "root", CA);
    pki.issue("lower", "middle", CA);
    pki.issue("below", "lower", LEAF);
    pki.join("chain.pem", &["below.pem", "lower.pem", "middle.pem"]);
    pki.join("chain.key", &["below.key"]);
    pki.join("all.pem", &["root.pem", "middle.pem", "lower.pem"]);
    pki.revoke("lower", &[], 2);
    // The client presents the intermediates, or the server trusts them.
    for (trusted, client) in [("root.pem", "chain"), ("all.pem", "below")] {
        for revoked in [&[][..], &["middle"]] {
            pki.revoke("root", revoked, 2);
            pki.join("lists", &["root.crl", "lower.crl"]);
            let (server, _log) = pki.server(trusted, Some("lists"));
            let is_served = pki.is_served(server.address(), client);
            assert_eq!(is_served, revoked.is_empty(), "{trusted} {revoked:?}");
            assert!(pki.is_served(server.address(), "client"));
        }
    }
}

#[test]
fn partial_lists_do_not_vouch_for_clients() {
    let pki = Pki::new();
    let point = |scope| format!("issuingDistributionPoint = critical,@point\n[point]\n{scope}");
    for (extension, is_complete) in [
        ("2.5.29.27 = critical,ASN1:INTEGER:1".to_owned(), false),
        ("1.2.3.4 = critical,ASN1:NULL".to_owned(), false),
        (point("onlyCA = TRUE"), false),
        (point("onlysomereasons = keyCompromise"), false),
        (
            point("relativename = name\nonlyCA = TRUE\n[name]\nCN = part"),
            false,
        ),
        (point("indirectCRL = TRUE"), false),
        ("1.2.3.4 = ASN1:NULL".to_owned(), true),
        (point("fullname = URI:file:///list\nonlyuser = TRUE"), true),
    ] {
        pki.revoke("root", &[], 2);
        let section = format!("[more]\n{extension}\n");
        pki.write("more.conf", section.as_bytes());
        pki.join("ca.conf", &["ca.conf", "more.conf"]);
        pki.openssl(
            "ca -config ca.conf -cert root.pem -keyfile root.key -gencrl -crldays 1 -crlexts more -out part.crl",
        );
        let (server, _log) = pki.server("root.pem", Some("part.crl"));
        let is_served = || pki.is_served(server.address(), "client");
        assert_eq!(is_served(), is_complete, "{extension}");
        pki.join("part.crl", &["part.crl", "root.crl"]);
        eventually("the complete list counts", is_served);
    }
}

#[test]
fn lists_count_for_each_kind_of_key() {
    for key in ["rsa:2048", "ed25519"] {
        let pki = Pki::new();
        pki.openssl(&format!(
            "req -x509 -newkey {key} -nodes -subj /CN=ca -keyout ca.key -out ca.pem"
        ));
        pki.issue("valid", "ca", LEAF);
        pki.issue("revoked", "ca", LEAF);
        pki.revoke("ca", &["revoked"], 2);
        let (server, _log) = pki.server("ca.pem", Some("ca.crl"));
        assert!(pki.is_served(server.address(), "valid"), "{key}");
        assert!(!pki.is_served(server.address(), "revoked"), "{key}");
    }
}

#[test]
fn version_1_lists_revoke_on_every_address() {
    let (pki, etcd) = (Pki::new(), EtcdProcess::start());
    pki.issue("other", "root", LEAF);
    pki.revoke("root", &[], 2);
    let arguments = pki.arguments("root.pem", Some("root.crl"));
    let (metrics, page) = (free_address(), free_address());
    let more = [
        "--listen-metrics-urls",
        &format!("https://{metrics}"),
        "--ui",
        &page,
    ];
    let server = ServerProcess::start(PROGRAM, &[&words(&arguments)[..], &more].concat());
    let proxy = ServerProcess::start_proxy(PROGRAM, &[etcd.url()], &words(&arguments));
    let addresses = [server.address(), &metrics, &page, proxy.address()];
    assert!(
        addresses
            .iter()
            .all(|address| pki.is_served(address, "client"))
    );
    pki.revoke("root", &["client"], 1);
    for address in addresses {
        eventually("the list counts", || !pki.is_served(address, "client"));
        assert!(pki.is_served(address, "other"), "{address}");
        assert_eq!(curl(&format!("https://{address}/"), &[]).0, 0, "{address}");
    }
}

#[test]
fn unusable_lists_refuse_everybody_until_repaired() {
    let (pki, namesake) = (Pki::new(), Pki::new());
    namesake.revoke("root", &[], 2);
    pki.revoke("root", &["server"], 2);
    pki.openssl("crl -in root.crl -outform DER -out good");
    pki.join("lists", &["good"]);
    let (server, log) = pki.server("root.pem", Some("lists"));
    let good = pki.read("good");
    for bad in [&good[..good.len() - 1], b"", &namesake.read("root.crl")] {
        eventually("the good list counts", || {
            pki.is_served(server.address(), "client")
        });
        pki.write("lists", bad);
        eventually("the bad list counts", || {
            !pki.is_served(server.address(), "client")
        });
        pki.write("lists", &good);
    }
    log.wait_for("every new TLS connection is refused");
    pki.write("lists", b"text");
    let arguments = pki.arguments("root.pem", Some("lists"));
    let refused = start(&words(&arguments), &[("KVWATCH_DATA", "d")]).unwrap_err();
    assert!(
        refused.contains("no certificate revocation list"),
        "{refused}"
    );
}

#[test]
fn unusable_lists_fail_only_the_readiness_check() {
    let (pki, metrics) = (Pki::new(), free_address());
    pki.revoke("root", &[], 2);
    let mut arguments = pki.arguments("root.pem", Some("root.crl"));
    arguments.push(format!("--listen-metrics-urls=http://{metrics}"));
    let (_server, log) = Log::of_server(&words(&arguments));
    let status = |path| curl(&format!("http://{metrics}/{path}"), &[]).0;
    assert_eq!(status("readyz"), 200);
    pki.write("root.crl", b"");
    eventually("it is not ready", || status("readyz") == 503);
    assert_eq!(["health", "livez"].map(status), [200; 2]);
    let log = fs::read_to_string(&log.0).unwrap();
    for unsaid in ["new certificates", "expired", "has no TLS"] {
        assert!(!log.contains(unsaid), "{log}");
    }
    pki.revoke("root", &[], 2);
    eventually("it is ready again", || status("readyz") == 200);
}

#[test]
fn warns_of_expired_lists_and_plain_addresses() {
    let (pki, plain) = (Pki::new(), format!("http://{}", free_address()));
    pki.revoke("root", &[], 2);
    pki.openssl(
        "ca -config ca.conf -cert root.pem -keyfile root.key -gencrl -out old.crl \
         -crl_lastupdate 200101000000Z -crl_nextupdate 200201000000Z",
    );
    let mut arguments = pki.arguments("root.pem", Some("old.crl"));
    arguments.push(format!("--listen={plain}"));
    let log = start(&words(&arguments), &[("KVWATCH_DATA", "d")]).unwrap();
    assert!(log.contains("has an expired list"), "{log}");
    assert!(log.contains(&format!("{plain} has no TLS")), "{log}");
}

#[test]
fn revokes_while_the_key_is_half_rotated() {
    let pki = Pki::new();
    pki.issue("other", "root", LEAF);
    pki.revoke("root", &[], 2);
    let (server, _log) = pki.server("root.pem", Some("root.crl"));
    fs::write(pki.path("server.key"), pki.read("other.key")).unwrap();
    pki.revoke("root", &["client"], 2);
    eventually("the list counts", || {
        !pki.is_served(server.address(), "client")
    });
    assert!(pki.is_served(server.address(), "other"));
}

#[test]
fn rotation_notices_files_with_unchanged_times() {
    let (pki, next) = (Pki::new(), Pki::new());
    let (server, _log) = pki.server("root.pem", None);
    for file in ["root.pem", "server.pem", "server.key"] {
        pki.write(file, &next.read(file));
    }
    let [ca, cert, key] = ["root.pem", "client.pem", "client.key"].map(|file| next.path(file));
    let url = format!("https://{}/health", server.address());
    let arguments = [
        "--no-insecure",
        "--cacert",
        &ca,
        "--cert",
        &cert,
        "--key",
        &key,
    ];
    eventually("the new files count", || curl(&url, &arguments).0 == 200);
    assert!(!pki.is_served(server.address(), "client"));
}

/// A resumed session shows no certificate, so it would outlive the certificate's expiry.
#[test]
fn sessions_do_not_replace_client_certificates() {
    let pki = Pki::new();
    let (server, _log) = pki.server("root.pem", None);
    let is_served = |arguments: String| {
        pki.write("request", b"GET /health HTTP/1.0\r\n\r\n");
        let mut client = Command::new("openssl");
        client.args(["s_client", "-quiet", "-connect", server.address()]);
        client
            .args(arguments.split(' '))
            .current_dir(&pki.0)
            .stderr(Stdio::null());
        let output = client
            .stdin(File::open(pki.path("request")).unwrap())
            .output();
        String::from_utf8_lossy(&output.unwrap().stdout).contains("200 OK")
    };
    for version in ["tls1_2", "tls1_3"] {
        assert!(is_served(format!(
            "-{version} -cert client.pem -key client.key -sess_out {version}"
        )));
        assert!(
            !is_served(format!("-{version} -sess_in {version}")),
            "{version}"
        );
    }
}

#[test]
fn auto_tls_creates_a_private_directory() {
    let line = ["-c", r#"umask 022; exec "$0" "$@""#, PROGRAM, "--auto-tls"];
    let server = ServerProcess::start("sh", &line);
    for directory in [server.store(), server.store().join("auto-tls")] {
        assert_eq!(
            directory.metadata().unwrap().permissions().mode() & 0o777,
            0o700
        );
    }
}

#[test]
fn names_unsupported_certificates() {
    let pki = Pki::new();
    pki.issue_on("P-521", "large", "root", LEAF);
    pki.issue("old", "root", "");
    let mut cases = vec![("large", "P-521")];
    // OpenSSL writes version 3 from release 3.2 on. That version starts with the tag 0xa0.
    pki.openssl("x509 -in old.pem -outform DER -out old.der");
    if !pki
        .read("old.der")
        .windows(5)
        .any(|bytes| bytes == [0xa0, 3, 2, 1, 2])
    {
        cases.push(("old", "X.509 version 1"));
    }
    for (name, said) in cases {
        let [cert, key] = ["pem", "key"].map(|kind| pki.path(&format!("{name}.{kind}")));
        let refused = start(&["--data=d", "--cert", &cert, "--key", &key], &[]).unwrap_err();
        assert!(refused.contains(said), "{refused}");
        let (server, log) = pki.server("root.pem", None);
        assert!(!pki.is_served(server.address(), name));
        log.wait_for(said);
    }
}
