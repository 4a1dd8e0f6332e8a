//! The probes and the metrics of `serve`, and the age of its source.

use crate::support::fixtures::{installed_todos, installed_users};
use crate::support::http::send;
use crate::support::json::Known;
use crate::support::process::eventually;

#[test]
fn metrics_need_the_token_unlike_probes() {
    let directory = installed_todos();
    directory.write("token", "the-token-of-the-operator");
    let (_server, address) = directory.serve("serve app.db --table settings --token-file token");
    for probe in ["GET /livez", "GET /readyz"] {
        eventually(|| {
            (send(&address, probe, &["Host: pod.example"], "").status == 200).then_some(())
        });
    }
    assert_eq!(send(&address, "GET /metrics", &[], "").status, 401);
    let login = ["Authorization: Bearer the-token-of-the-operator"];
    let metrics = send(&address, "GET /metrics", &login, "").text();
    for name in [
        "source_live",
        "source_stale_seconds",
        "events_published_total",
        "lags_total",
    ] {
        assert!(
            metrics.contains(&format!("# TYPE kvwatch_{name} ")),
            "{name} is missing:\n{metrics}"
        );
    }
}

#[test]
fn streams_and_metrics_report_the_age() {
    const EVENTS: Known = &[("progress", "fresh")];
    let directory = installed_users();
    let (_server, address) = directory.serve("serve app.db --table users --stale-after 60m");
    let mut events = send(
        &address,
        "GET /v1/watch",
        &["Kvwatch-Proof-Interval: 100"],
        "",
    )
    .events(EVENTS);
    let proof = eventually(|| {
        let proof = events.event("progress").2["fresh"].take();
        proof["age"].is_u64().then_some(proof)
    });
    assert!(proof["time"].is_u64(), "{proof}");
    // The bound includes the time between two proofs, which is 15 s without the header.
    assert!(
        (3_600_000..3_615_000).contains(&proof["stale_after"].as_u64().unwrap()),
        "{proof}"
    );
    let metrics = send(&address, "GET /metrics", &[], "").text();
    assert!(
        metrics.contains("# TYPE kvwatch_source_age_seconds "),
        "{metrics}"
    );
}

#[test]
fn readiness_can_exclude_freshness() {
    let directory = installed_users();
    let (_server, address) = directory.serve("serve app.db --table users");
    let responds = |request, status| {
        eventually(|| (send(&address, request, &[], "").status == status).then_some(()));
    };
    responds("GET /readyz", 200);
    directory.sql("ALTER TABLE users RENAME TO away");
    responds("GET /readyz", 503);
    responds("GET /readyz?exclude=fresh", 200);
}
