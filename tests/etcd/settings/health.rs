//! Health checks, and notifications to systemd.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use kvwatch_tests::etcd::{EtcdProcess, ServerProcess};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};

use super::{PROGRAM, curl, free_address};

#[test]
fn alarms_fail_the_same_checks_as_etcds() {
    let metrics = free_address();
    let server = ServerProcess::start(PROGRAM, &["--listen-metrics-urls", &metrics]);
    let paths = [
        "/health",
        "/health?exclude=NOSPACE&serializable=true",
        "/health?exclude=NOSPACE&exclude=CORRUPT",
        "/readyz",
        "/readyz?exclude=data_corruption",
        "/livez",
    ];
    for (alarm, expected) in [
        ("NOSPACE", [503, 200, 200, 200, 200, 200]),
        ("CORRUPT", [503, 503, 200, 503, 200, 200]),
    ] {
        let url = format!("http://{}/v3/maintenance/alarm", server.address());
        let raise = format!(r#"{{"action":"ACTIVATE","alarm":"{alarm}"}}"#);
        assert_eq!(curl(&url, &["-d", &raise]).0, 200);
        for address in [server.address(), &metrics] {
            let statuses = paths.map(|path| curl(&format!("http://{address}{path}"), &[]).0);
            assert_eq!(statuses, expected, "{alarm}");
        }
    }
}

#[test]
fn each_check_has_its_own_path() {
    let metrics = free_address();
    let server = ServerProcess::start(PROGRAM, &["--listen-metrics-urls", &metrics]);
    let get = |path| curl(&format!("http://{metrics}/{path}"), &[]);
    let (_, verbose) = get("readyz/data_corruption?verbose");
    assert!(
        verbose.trim().ends_with("[+]data_corruption ok\nok"),
        "{verbose}"
    );
    let url = format!("http://{}/v3/maintenance/alarm", server.address());
    assert_eq!(
        curl(&url, &["-d", r#"{"action":"ACTIVATE","alarm":"CORRUPT"}"#]).0,
        200
    );
    for (path, status) in [
        ("readyz/data_corruption", 503),
        ("readyz/linearizable_read", 200),
        ("readyz/serializable_read", 200),
        ("readyz/non_learner", 200),
        ("livez/serializable_read", 200),
        ("livez/data_corruption", 404),
    ] {
        assert_eq!(get(path).0, status, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_answers_probes_before_it_reaches_etcd() {
    let etcd = EtcdProcess::start();
    let link = Link::to(etcd.address()).await;
    link.set_deaf(true);
    let metrics = free_address();
    let arguments = ["--listen-metrics-urls", &metrics];
    let proxy = ServerProcess::start_proxy(PROGRAM, &[link.url()], &arguments);
    let statuses = |address: &str| {
        ["livez", "readyz", "health"].map(|path| curl(&format!("http://{address}/{path}"), &[]).0)
    };
    for address in [proxy.address(), &metrics] {
        assert_eq!(statuses(address), [200, 503, 503]);
    }
    let url = format!("http://{}/v3/kv/range", proxy.address());
    assert_eq!(curl(&url, &["-d", "{}", "-H", "Grpc-Timeout: 1m"]).0, 503);
    link.set_deaf(false);
    eventually("the proxy is ready", || statuses(&metrics) == [200; 3]);
}

#[test]
fn notifies_systemd_on_both_kinds_of_socket() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let path = path.to_str().unwrap();
    for (prefix, address) in [
        ("", SocketAddr::from_pathname(path)),
        ("@", SocketAddr::from_abstract_name(path)),
    ] {
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        socket.set_read_timeout(Some(HANG)).unwrap();
        let wait_for = |state: &[u8]| {
            let mut message = [0; 64];
            while !message.starts_with(state) {
                socket.recv(&mut message).expect("a notification");
            }
        };
        let variable = format!("NOTIFY_SOCKET={prefix}{path}");
        let mut server = ServerProcess::start("env", &[&variable, PROGRAM]);
        wait_for(b"READY=1\n");
        assert!(server.terminate().success());
        wait_for(b"STOPPING=1\n");
    }
}
