//! Linearizability: eight clients, kill -9 under load, and a checker that we did not write.
//! `make linearizable` judges fifty histories of a thousand calls.

use kvwatch_etcd::wire::etcdserverpb::RangeRequest;
use kvwatch_tests::etcd::linearizable::{Call, Record};
use kvwatch_tests::etcd::{Client, ServerProcess};

const KILLS: usize = 4;
/// The time of a verdict grows with its square.
const CALLS_PER_KILL: usize = 60;

/// `HISTORIES=n` judges any number, with `CALLS=n` for each kill. `SEED=n` starts with another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_linearizable_across_kills() {
    let setting = |name, value| std::env::var(name).map_or(value, |text| text.parse().unwrap());
    let calls_per_kill = setting("CALLS", CALLS_PER_KILL as u64) as usize;
    let first = setting("SEED", 1);
    for seed in first..first + setting("HISTORIES", 2) {
        let mut server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
        let record = Record::random(&mut server, seed, KILLS, calls_per_kill).await;
        let (calls, unanswered) = record.calls();
        let started = std::time::Instant::now();
        let verdict = record.check();
        let took = started.elapsed();
        println!("seed {seed}: {calls} calls, {unanswered} unanswered, judged in {took:.1?}");
        verdict.unwrap_or_else(|verdict| panic!("seed {seed}: {verdict}"));
    }
}

/// A read of the past with the revision of the present.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_checker_rejects_a_stale_read() {
    let mut server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let record = Record::random(&mut server, 1, 1, CALLS_PER_KILL).await;
    let client = Client::connect(server.address()).await;
    let put = |value: &'static str| Call::Put("k0".into(), value.into());
    let old = record.make(&client, 100, put("old")).await.unwrap();
    record.make(&client, 100, put("new")).await.unwrap();
    assert_eq!(record.check(), Ok(()));
    let get = Call::Get("k0".into());
    record.start(100, get.clone());
    let request = RangeRequest {
        key: "k0".into(),
        revision: old.revision,
        ..RangeRequest::default()
    };
    let stale = client.kv().range(request).await.unwrap().into_inner();
    record.end(100, get, Some(stale.into()));
    let verdict = record.check().unwrap_err();
    assert!(verdict.contains("no order of the calls"), "{verdict}");
}

/// The folder of the store is set back to an earlier copy while the server is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_checker_rejects_a_lost_put() {
    let mut server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let record = Record::random(&mut server, 2, 1, CALLS_PER_KILL).await;
    server.kill();
    let copy = tempfile::tempdir().unwrap();
    copy_files(&server.store(), copy.path());
    server.restart();
    let client = Client::connect(server.address()).await;
    let put = Call::Put("k0".into(), "lost".into());
    record.make(&client, 100, put).await.unwrap();
    server.kill();
    copy_files(copy.path(), &server.store());
    server.restart();
    assert_eq!(record.check(), Ok(()));
    let client = Client::connect(server.address()).await;
    record.make(&client, 101, Call::GetAll).await.unwrap();
    let verdict = record.check().unwrap_err();
    assert!(verdict.contains("no order of the calls"), "{verdict}");
}

fn copy_files(from: &std::path::Path, to: &std::path::Path) {
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}
