//! The addresses of a server, as `--listen` takes them.

use std::path::Path;

use kvwatch_tests::etcd::{Etcdctl, ServerProcess};

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

#[test]
fn a_server_listens_on_several_addresses() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket");
    let unix = format!("unix://{}", socket.display());
    let listen = format!("HTTP://localhost:0/, {unix}");
    let mut server = ServerProcess::start(PROGRAM, &["--listen", &listen]);
    let tcp = server.address().to_owned();
    assert!(tcp.starts_with("http://127.0.0.1:"), "{tcp}");
    assert_eq!(Etcdctl::new(&tcp).run(&["put", "a", "1"]), "OK\n");
    assert_eq!(Etcdctl::new(&unix).run(&["get", "a"]), "a\n1\n");
    let members = Etcdctl::new(&unix).run(&["member", "list"]);
    assert!(
        members.contains(&tcp) && !members.contains("unix"),
        "{members}"
    );

    // What a killed server leaves does not keep the next one from starting.
    server.kill();
    assert!(socket.exists());
    server.restart();
    assert_eq!(Etcdctl::new(&unix).run(&["get", "a"]), "a\n1\n");
    assert!(server.terminate().success());
    assert!(!socket.exists());
}

#[test]
fn addresses_that_cannot_be_served_are_refused() {
    let mut server = ServerProcess::start(PROGRAM, &[]);
    let taken = server.address().to_owned();
    assert!(server.terminate().success());
    for (listen, said) in [
        ("https://127.0.0.1:0", "needs a certificate"),
        ("localhost", "write localhost:2379"),
        ("unix:///", "it has no path"),
    ] {
        let refused = refuse(&server.store(), listen);
        assert!(refused.contains(said), "{refused}");
    }
    server.restart();
    let refused = refuse(Path::new("none"), &taken);
    assert!(
        refused.contains("another program uses the port"),
        "{refused}"
    );
}

fn refuse(data: &Path, listen: &str) -> String {
    let program = std::process::Command::new(PROGRAM)
        .arg("--data")
        .arg(data)
        .args(["--listen", listen])
        .output()
        .unwrap();
    assert!(!program.status.success(), "{listen}");
    String::from_utf8(program.stderr).unwrap()
}
