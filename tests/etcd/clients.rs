//! Clients of other languages and libraries, through their public APIs.

use std::path::Path;
use std::process::Command;

use kvwatch_tests::etcd::{EtcdProcess, ServerProcess};

/// Runs a client with the address of our server and the version that it says, and then with those of a
/// proxy.
fn run(client: impl Fn(&str) -> Command) {
    let program = env!("CARGO_BIN_EXE_server");
    let server = ServerProcess::start(program, &[]);
    let etcd = EtcdProcess::start();
    let proxy = ServerProcess::start_proxy(program, &[etcd.url()], &["--exact-start"]);
    for (server, version) in [(&server, "3.5.33"), (&proxy, "3.4.23")] {
        let output = client(server.address()).arg(version).output();
        let output = output.expect("the client: run `make python rust-client`");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{version}: {errors}");
    }
}

fn tests() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn a_python_client_receives_the_answers_it_expects() {
    run(|address| {
        let (_, port) = address.rsplit_once(':').expect("an address");
        let mut python = Command::new(tests().join("../target/python/bin/python"));
        python.arg(tests().join("clients/python.py")).arg(port);
        python
    });
}

#[test]
fn the_rust_client_receives_the_answers_it_expects() {
    run(|address| {
        let mut client =
            Command::new(tests().join("../target/etcd-client/debug/kvwatch-etcd-client"));
        client.arg(address);
        client
    });
}
