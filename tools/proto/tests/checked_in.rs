//! The checked-in code matches the `.proto` files.

use std::fs;

use kvwatch_proto::{generate, package};

#[test]
fn checked_in_code_matches_the_proto_files() {
    let scratch = tempfile::tempdir().unwrap();
    for (name, content) in generate(scratch.path()).unwrap() {
        let found = fs::read(package().join(&name)).unwrap_or_default();
        assert!(
            found == content,
            "etcd/{name} does not match etcd/proto: run `make proto`"
        );
    }
}
