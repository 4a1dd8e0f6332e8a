//! The members behind a proxy fail, and the proxy too.

use std::time::{Duration, Instant};

use kvwatch_tests::etcd::{Cluster, crash};
use tokio::time::sleep;

use super::proxy;

/// Faults in one run, which keeps everything that its clients have seen.
const FAULTS: usize = 3;

/// `CHAOS_SECONDS` sets a time for which runs are repeated: `make chaos`.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_no_watch_notices_that_members_fail_behind_its_proxy() {
    let seconds = std::env::var("CHAOS_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    let until = Instant::now() + Duration::from_secs(seconds);
    for first in (0..).step_by(FAULTS) {
        run(first).await;
        if Instant::now() >= until {
            break;
        }
    }
}

/// The number of the first fault decides which members fail.
async fn run(first: usize) {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let arguments = ["--history", "2000", "--progress-interval", "0.05"];
    let mut proxy = proxy(&cluster.endpoints(), &arguments);
    let address = proxy.address().to_owned();
    let fail = async |fault: usize| {
        let fault = first + fault;
        // Every second time it is the leader.
        let member = match fault % 2 {
            0 => cluster.leader().await,
            _ => fault % 3,
        };
        match fault % 3 {
            0 => {
                cluster.kill(member);
                sleep(Duration::from_secs(1)).await;
                cluster.restart(member);
            }
            1 => {
                cluster.signal(member, "STOP");
                sleep(Duration::from_secs(2)).await;
                cluster.signal(member, "CONT");
            }
            _ => {
                proxy.kill();
                proxy.restart();
            }
        }
    };
    crash::survive(&address, crash::Source::Etcd, FAULTS, fail).await;
}
