//! Certificates of an authority of the test's own.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// The certificates `ca.pem`, `server.pem`, `client.pem` and `proxy.pem`, and the keys `server.key`,
/// `client.key` and `proxy.key`. The server is 127.0.0.1. The proxy's has no common name.
#[derive(Debug)]
pub struct Certificates {
    _folder: TempDir,
    paths: BTreeMap<&'static str, String>,
}

impl Certificates {
    /// Makes them.
    ///
    /// # Panics
    /// If openssl is not installed.
    #[must_use]
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1";
        let openssl = |arguments: String| openssl(folder.path(), &arguments);
        openssl(format!(
            "req -x509 {key} -subj /CN=ca -keyout ca.key -out ca.pem"
        ));
        std::fs::write(folder.path().join("san"), "subjectAltName=IP:127.0.0.1").expect("a file");
        for (name, subject) in [
            ("server", "/CN=server"),
            ("client", "/CN=client"),
            ("proxy", "/O=proxy"),
        ] {
            openssl(format!(
                "req {key} -subj {subject} -keyout {name}.key -out {name}.csr"
            ));
            openssl(format!(
                "x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 1 \
                 -extfile san -out {name}.pem"
            ));
        }
        let names = [
            "ca.pem",
            "ca.key",
            "server.pem",
            "server.key",
            "client.pem",
            "client.key",
            "proxy.pem",
            "proxy.key",
        ];
        let path = |name| {
            let path = folder.path().join(name);
            (name, path.to_str().expect("a plain path").to_owned())
        };
        Self {
            paths: names.map(path).into(),
            _folder: folder,
        }
    }

    /// The path of one of them.
    ///
    /// # Panics
    /// If there is none of this name.
    #[must_use]
    pub fn path(&self, name: &str) -> &str {
        &self.paths[name]
    }

    /// The arguments of a server that demands a certificate of its clients.
    #[must_use]
    pub fn server(&self) -> [&str; 6] {
        let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| self.path(name));
        ["--cert", cert, "--key", key, "--client-ca", ca]
    }
}

impl Default for Certificates {
    fn default() -> Self {
        Self::new()
    }
}

fn openssl(folder: &Path, arguments: &str) {
    let output = Command::new("openssl")
        .args(arguments.split_whitespace())
        .current_dir(folder)
        .output()
        .expect("openssl: apt-get install openssl");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "openssl {arguments}: {errors}");
}
