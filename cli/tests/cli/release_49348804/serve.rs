//! The limit on streams and the module's tag, as in `http/check_samples.py` in the archive.

use serde_json::json;
use sha2::{Digest, Sha256};

use super::RELEASE;
use crate::http::send;
use crate::run::Directory;
use crate::support::Running;
use crate::users::{serve_users, watch};

const OPERATOR: &str = "a-token-for-these-tests-that-is-long-enough";

fn serve() -> (Directory, Running, String) {
    let directory = Directory::sample(RELEASE, "http");
    directory.sql("CREATE TABLE lots(id INTEGER PRIMARY KEY); CREATE TABLE bids(id INTEGER PRIMARY KEY, bidder TEXT)");
    directory.write("operator", OPERATOR);
    let flags = "--public lots --grant bids.bidder=token.sub --token-file operator --max-streams 6";
    let (server, address) = serve_users(&directory, flags);
    (directory, server, address)
}

/// The guide's nginx, which users have copied, tries the next instance after these two statuses.
#[test]
fn visitors_get_half_of_the_streams() {
    let (directory, _server, address) = serve();
    let visitors = [(); 4].map(|()| send(&address, "GET /v1/watch", &[], ""));
    let users = ["a", "b", "c", "d"].map(|name| watch(&address, &json!({"sub": name}), ""));
    let statuses = visitors
        .iter()
        .chain(&users)
        .map(|response| response.status);
    assert_eq!(
        Vec::from_iter(statuses),
        [200, 200, 200, 429, 200, 200, 200, 503]
    );

    let operator = format!("Authorization: Bearer {OPERATOR}");
    let metrics = send(&address, "GET /metrics", &[&operator], "").text();
    for expected in directory.read("metrics.txt").lines() {
        assert!(
            metrics.lines().any(|line| line == expected),
            "{expected} is missing:\n{metrics}"
        );
    }
}

/// Browsers keep the stored tag, and must get a module that differs.
#[test]
fn stored_tag_matches_only_the_stored_module() {
    let (directory, _server, address) = serve();
    let stored = directory.read("module.txt");
    let (tag, digest) = stored.trim().split_once(' ').unwrap();
    let module = send(&address, "GET /v1/kvwatch.js", &[], "").text();
    let served = String::from_iter(
        Sha256::digest(module)
            .iter()
            .map(|byte| format!("{byte:02x}")),
    );
    let condition = format!("If-None-Match: {tag}");
    let status = send(&address, "GET /v1/kvwatch.js", &[&condition], "").status;
    assert!(served == digest || status == 200, "{status}");
}
