//! etcd's flags and config files.

use std::fs;
use std::process::Command;

use kvwatch_tests::etcd::{Etcdctl, ServerProcess};

use super::{PROGRAM, free_address, start};

fn start_with_file(text: &str, arguments: &[&str]) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let config = ["--config-file", file.path().to_str().unwrap()];
    start(&[&config, arguments].concat(), &[])
}

#[test]
fn knows_every_flag_of_the_installed_etcd() {
    let help = Command::new("etcd").arg("--help").output().unwrap();
    let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap();
    let flags = help.lines().filter_map(|line| line.strip_prefix("  --"));
    let flags = flags.filter_map(|line| line.split_whitespace().next());
    let flags: Vec<_> = flags.map(|flag| format!("--{flag}=")).collect();
    assert!(flags.len() > 60, "{help}");
    for flag in flags {
        // The parser stops at the first flag that it does not know, and so never serves.
        let output = Command::new(PROGRAM).args([&flag, "--unknown"]).output();
        let refused = String::from_utf8(output.unwrap().stderr).unwrap();
        let unknown = format!("unexpected argument '{}", flag.trim_end_matches('='));
        assert!(!refused.contains(&unknown), "{refused}");
    }
}

#[test]
fn starts_with_the_keys_of_etcds_sample() {
    let text = "name: 'sample'\ndata-dir:\nquota-backend-bytes: -1\ncors:\ndiscovery:\ndiscovery-proxy:\n\
                proxy: off\nproxy-failure-wait: 5000\nproxy-read-timeout: 0\nself-signed-cert-validity: 1\n\
                enable-log-rotation: false\nclient-transport-security:\n  cert-file:\n  allowed-cn: []\n\
                peer-transport-security:\n  allowed-cn: [peer]\ndiscovery-config:\n  token: ''\n";
    let log = start_with_file(text, &[]).unwrap();
    assert!(log.contains("./sample.etcd"), "{log}");
}

#[test]
fn starts_with_the_keys_of_k3s() {
    let text = format!(
        "data-dir: db\nlisten-client-http-urls: http://{}\nexperimental-initial-corrupt-check: true\n\
         experimental-watch-progress-notify-interval: 5000000000\nlog-outputs:\n- stderr\n\
         socket-options:\n  reuse-address: true\n  reuse-port: true\n",
        free_address()
    );
    start_with_file(&text, &[]).unwrap();
}

#[test]
fn file_does_not_drop_restrictions() {
    let text =
        "data-dir: d\nhost-whitelist: a\nclient-transport-security:\n  client-cert-auth: false\n";
    for flag in [
        "--client-cert-auth",
        "--trusted-ca-file=ca.pem",
        "--client-crl-file=crl.pem",
        "--client-cert-allowed-hostname=a",
        "--enable-grpc-gateway=false",
        "--host-whitelist=b",
        "--tls-min-version=TLS1.3",
    ] {
        let refused = start_with_file(text, &[flag]).unwrap_err();
        assert!(refused.contains("move it into the file"), "{refused}");
    }
    let harmless = [
        "--host-whitelist=a",
        "--auto-tls=false",
        "--enable-grpc-gateway",
    ];
    start_with_file(text, &harmless).unwrap();
    let text = "data-dir: d\nclient-transport-security:\n  allowed-cn: [a]\n";
    let refused = start_with_file(text, &[]).unwrap_err();
    assert!(refused.contains("a CA of their own"), "{refused}");
}

#[test]
fn file_does_not_widen_addresses_or_origins() {
    let (clients, metrics) = ("listen-client-urls", "listen-metrics-urls");
    for (name, flag, in_file, is_wider) in [
        (clients, "http://127.0.0.1:1", "http://0.0.0.0:1", true),
        (clients, "http://localhost:1", "http://db.invalid:1", true),
        (clients, "https://127.0.0.1:1", "http://127.0.0.1:1", true),
        (clients, "unix:///run/kv.sock", "", true),
        (metrics, "http://127.0.0.1:1", "http://[::]:1", true),
        ("cors", "https://a.example", "*", true),
        ("cors", "https://a.example", "https://b.example", true),
        (clients, "http://0.0.0.0:1", "https://db.invalid:2", false),
        (clients, "http://db.invalid:1", "http://DB.invalid:2", false),
        (clients, "http://localhost:1", "http://127.0.0.1:2", false),
        (clients, "http://db.invalid:1", "", false),
        (metrics, "http://127.0.0.1:1", "", false),
        ("cors", "*", "https://a.example", false),
        ("cors", "http://a.example,http://b", "http://B/", false),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("data-dir: d\n{name}: '{in_file}'")).unwrap();
        let mut server = Command::new(PROGRAM);
        server.arg("--config").arg(file.path());
        // The parser refuses the last flag, and so the server never listens.
        let output = server.args([&format!("--{name}={flag}"), "--unknown"]);
        let refused = String::from_utf8(output.output().unwrap().stderr).unwrap();
        let is_refused = refused.contains("move it into the file");
        assert_eq!(is_refused, is_wider, "{flag} {in_file}: {refused}");
    }
}

#[test]
fn reads_files_with_any_line_end() {
    for end in ["\n", "\r\n", "\r"] {
        let text = ["# Settings", "data-dir: d", "snapshot-count: 5", ""].join(end);
        let log = start_with_file(&text, &[]).unwrap();
        assert!(log.contains("snapshot-count"), "{end:?}: {log}");
    }
}

#[test]
fn advertises_a_unix_socket() {
    let url = "unix://etcd.client:1234";
    start_with_file(
        &format!("listen-client-urls: {url}\nadvertise-client-urls: {url}\n"),
        &[],
    )
    .unwrap();
    let refused = start(&["--upstream", url], &[]).unwrap_err();
    assert!(
        refused.contains("must be http://HOST:PORT or https://"),
        "{refused}"
    );

    let directory = tempfile::tempdir().unwrap();
    let script =
        format!(r#"cd "$1" && exec "$0" --listen-client-urls {url} --advertise-client-urls {url}"#);
    let _server = ServerProcess::start_line(&[
        "sh",
        "-c",
        &script,
        PROGRAM,
        directory.path().to_str().unwrap(),
    ]);
    let mut list = Etcdctl::new(url).command(&["member", "list"]);
    let output = list.current_dir(&directory).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains(url),
        "{output:?}"
    );
}
