//! A source that comes back after etcd has compacted its history.

use std::collections::BTreeMap;
use std::time::Duration;

use kvwatch::{Selector, TryRecvError, Watcher};
use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RangeRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, patient_source};
use kvwatch_tests::link::Link;

use super::address;

/// Writes are `key=value` for a put, `-key` for a delete, and `.` for one outside of the range.
struct Case {
    compacted: &'static str,
    /// The source publishes these, and its connection is cut.
    seen: &'static str,
    /// Then these are written.
    missed: &'static str,
    /// Then etcd compacts at the revision that is so many after the last that was seen.
    at: u64,
    /// The lags that a watcher gets.
    lags: usize,
}

const CASES: [Case; 5] = [
    Case {
        compacted: "above the cursor",
        seen: "a=1 b=1",
        missed: "-a c=2 c=3 b=2",
        at: 4,
        lags: 1,
    },
    Case {
        compacted: "at the last event that was seen",
        seen: "a=1 b=1",
        missed: "b=2 -a c=1",
        at: 0,
        lags: 0,
    },
    Case {
        compacted: "above the last event that was seen, and not above the cursor",
        seen: "a=1 b=1 . .",
        missed: "b=2 -a c=1",
        at: 0,
        lags: 0,
    },
    Case {
        compacted: "at a delete that was the last event",
        seen: "a=1 b=1 -a",
        missed: "b=2 b=3 c=1",
        at: 0,
        lags: 0,
    },
    Case {
        compacted: "at a delete that was the last event, and one revision was missed",
        seen: "a=1 b=1 -a",
        missed: "b=2",
        at: 0,
        lags: 0,
    },
];

/// Returns the last revision.
async fn write(client: &Client, prefix: &str, writes: &str) -> u64 {
    let mut last = 0;
    for write in writes.split(' ') {
        last = if let Some((key, value)) = write.split_once('=') {
            client.put(&format!("{prefix}{key}"), value).await.unwrap()
        } else if let Some(key) = write.strip_prefix('-') {
            let delete = DeleteRangeRequest {
                key: format!("{prefix}{key}").into(),
                ..DeleteRangeRequest::default()
            };
            let answer = client.kv().delete_range(delete).await.unwrap();
            answer.into_inner().header.unwrap().revision
        } else {
            client.put("outside", "").await.unwrap()
        };
    }
    last.cast_unsigned()
}

/// Keys and values.
type State = BTreeMap<String, String>;

async fn etcd_state(client: &Client, prefix: &str) -> State {
    let range = RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix.replace('/', "0").into(),
        ..RangeRequest::default()
    };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let keys = client.kv().range(range).await.unwrap().into_inner().kvs;
    keys.iter()
        .map(|kv| (text(&kv.key), text(&kv.value)))
        .collect()
}

/// The state that a watcher makes of everything received, and its lags. Each of them heals.
fn received_state(watcher: &mut Watcher) -> (State, usize) {
    let (mut state, mut lags) = (State::new(), 0);
    loop {
        match watcher.try_recv() {
            Ok(event) => {
                let key = event.key().to_string();
                match event.value() {
                    Some(value) => state.insert(key, value.to_string()),
                    None => state.remove(&key),
                };
            }
            Err(TryRecvError::Lagged(lagged)) => {
                assert!(lagged.heals, "{lagged:?}");
                lags += 1;
            }
            Err(TryRecvError::Empty) => return (state, lags),
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_a_compaction_costs_no_state_and_at_most_one_lag_that_heals() {
    // The cursor then moves without an event of the range, too.
    let progress = "--experimental-watch-progress-notify-interval=100ms";
    let cluster = Cluster::start_with(&[&[progress]]);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    for (case, number) in CASES.iter().zip(1..) {
        let prefix = format!("{number}/");
        let mut link = Link::to(address(&cluster.endpoints()[0])).await;
        let source = patient_source([link.url()]).prefix(prefix.clone());
        let source = source.backoff(Duration::ZERO, Duration::from_millis(100));
        let (hub, handle, driver) = source.connect().await.unwrap();
        let _driving = tokio::spawn(driver.run());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        let reach = async |revision| {
            let reached = tokio::time::timeout(HANG, hub.wait_for_async(revision)).await;
            reached.expect(case.compacted).unwrap();
        };
        let seen = write(&client, &prefix, case.seen).await;
        reach(seen).await;
        link.refuse().await;
        let last = write(&client, &prefix, case.missed).await;
        let compact = CompactionRequest {
            revision: (seen + case.at).cast_signed(),
            physical: true,
        };
        client.kv().compact(compact).await.unwrap();
        link.cut().await;
        reach(last).await;
        let expected = (etcd_state(&client, &prefix).await, case.lags);
        assert_eq!(received_state(&mut watcher), expected, "{}", case.compacted);
        assert_eq!(handle.status().resets, 0, "{}", case.compacted);
        handle.close();
    }
}
