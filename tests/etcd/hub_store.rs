//! Any hub, served read-only to `etcdctl`.

use std::io::{self, BufRead, BufReader};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use kvwatch::mirror::{Mirror, MirrorOptions, Snapshot, SnapshotRequest};
use kvwatch::source::{Sink, Update};
use kvwatch::{Builder, Change, Publisher, Selector};
use kvwatch_etcd::wire::etcdserverpb::{RangeRequest, WatchCreateRequest, kv_server::Kv};
use kvwatch_etcd::{Etcd, EtcdBuilder, HubStore};
use kvwatch_tests::etcd::{Client, Etcdctl};
use kvwatch_tests::{eventually, in_time};
use tokio::runtime::Runtime;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::etcdctl::Running;

const COMPACTED: &str = "required revision has been compacted";

/// Serves until the runtime is dropped.
fn serve(etcd: EtcdBuilder<HubStore>) -> (Runtime, Etcdctl) {
    let (runtime, address) = listen(etcd);
    (runtime, Etcdctl::new(&address))
}

fn listen(etcd: EtcdBuilder<HubStore>) -> (Runtime, String) {
    let (runtime, etcd) = (Runtime::new().unwrap(), etcd.build());
    let _entered = runtime.enter();
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap().to_string();
    let mut server = Server::builder().layer(etcd.layer());
    let server = server.add_service(etcd.kv()).add_service(etcd.watch());
    let server = server
        .add_service(etcd.lease())
        .add_service(etcd.maintenance());
    runtime.spawn(server.serve_with_incoming(incoming));
    (runtime, address)
}

/// A hub that starts at revision 10, with a running mirror of `app/` that keeps one past state.
struct Mirrored {
    publisher: Publisher,
    mirror: Mirror,
    /// What the mirror reads next. `None` fails the read.
    store: Arc<Mutex<Option<Snapshot>>>,
    etcdctl: Etcdctl,
    _runtime: Runtime,
}

impl Mirrored {
    fn start() -> Self {
        let (publisher, hub) = Builder::new().start_revision(10).spawn().unwrap();
        let mut snapshot = Snapshot::at(10);
        snapshot.extend([("app/a", "3"), ("app/b", "1"), ("app/c", "2")]);
        let store = Arc::new(Mutex::new(Some(snapshot)));
        let stored = Arc::clone(&store);
        let read = move |_: SnapshotRequest| {
            let snapshot = stored.lock().unwrap().take();
            snapshot.ok_or_else(|| io::Error::other("the disk is gone"))
        };
        let (keys, options) = (Selector::prefix("app/"), MirrorOptions::new().past_views(1));
        let (mirror, mut driver) = Mirror::watch_with(&hub, keys, options, read).unwrap();
        // A first read after a publish would skip the states before it.
        driver.step().unwrap();
        thread::spawn(move || {
            while driver.run().is_err() {
                thread::sleep(Duration::from_millis(10));
            }
        });
        let (_runtime, etcdctl) = serve(Etcd::for_mirror(mirror.clone()));
        Self {
            publisher,
            mirror,
            store,
            etcdctl,
            _runtime,
        }
    }

    fn put(&mut self, key: &'static str, value: &'static str) {
        self.publisher.publish(Change::put(key, value)).unwrap();
    }

    /// The words that `etcdctl get` prints.
    fn get(&self, arguments: &str) -> String {
        let arguments: Vec<_> = ["get"].into_iter().chain(arguments.split(' ')).collect();
        let output = self.etcdctl.run(&arguments);
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// The first error of a read that etcdctl would retry for ever.
    fn unavailable(&self) -> String {
        let mut command = self.etcdctl.command(&["get", "app/a"]);
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut errors = BufReader::new(child.stderr.take().unwrap()).lines();
        let error = errors.next();
        drop((child.kill(), child.wait()));
        error.expect("the read fails").unwrap()
    }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

#[test]
fn mirror_of_some_keys_is_healthy() {
    let served = Mirrored::start();
    assert!(
        served
            .etcdctl
            .output(&["endpoint", "health"])
            .status
            .success()
    );
    assert_has(
        &served.etcdctl.fail(&["get", "health"]),
        "permission denied",
    );
}

#[test]
fn reads_ranges_with_limits_and_orders() {
    in_time(|| {
        let mut app = Mirrored::start();
        app.put("app/b", "4");
        app.put("other", "0");
        assert_eq!(app.get("app/b"), "app/b 4");
        assert_eq!(app.get("app/"), "");
        assert_eq!(app.get("app/a app/c"), "app/a 3 app/b 4");
        assert_eq!(
            app.get("app/ --prefix --keys-only --order=DESCEND"),
            "app/c app/b app/a"
        );
        assert_eq!(
            app.get("app/ --prefix --sort-by=VALUE --order=ASCEND --limit=1"),
            "app/c 2"
        );
        assert_eq!(
            app.get("app/ --prefix --sort-by=MODIFY --order=DESCEND --limit=1"),
            "app/b 4"
        );
        let page = app.get("app/ --prefix --limit=1 -w fields");
        for field in [r#""Revision" : 12"#, r#""More" : true"#, r#""Count" : 3"#] {
            assert_has(&page, field);
        }
        let txn = "value(\"app/b\") = \"4\"\n\nget app/c\n\n\n";
        assert_eq!(app.etcdctl.feed(&["txn"], txn), "SUCCESS\n\napp/c\n2\n");
        assert_has(&app.etcdctl.fail(&["get", "other"]), "narrow the range");
        assert_has(
            &app.etcdctl.fail(&["get", "app/", "--from-key"]),
            "narrow the range",
        );
    });
}

#[test]
fn refuses_to_use_numbers_that_it_lacks() {
    const REASON: &str = "does not track create_revision and version";
    in_time(|| {
        let app = Mirrored::start();
        for order in ["--sort-by=CREATE", "--sort-by=VERSION"] {
            let get = ["get", "app/", "--prefix", order];
            assert_has(&app.etcdctl.fail(&get), REASON);
        }
        let txn = |condition| app.etcdctl.feed(&["txn"], &format!("{condition}\n\n\n\n"));
        // A refused transaction prints neither SUCCESS nor FAILURE.
        assert_eq!(txn(r#"create("app/a") = "0""#), "");
        assert_eq!(txn(r#"version("app/a") > "0""#), "");
        assert_eq!(txn(r#"mod("app/a") > "0""#), "SUCCESS\n");
        assert_eq!(txn(r#"create("app/absent") = "0""#), "SUCCESS\n");

        let etcd = Etcd::for_mirror(app.mirror.clone()).build();
        for (min_create_revision, max_create_revision) in [(1, 0), (0, 1)] {
            let filtered = tonic::Request::new(RangeRequest {
                key: "app/a".into(),
                min_create_revision,
                max_create_revision,
                ..RangeRequest::default()
            });
            let refusal = Runtime::new().unwrap().block_on(etcd.range(filtered));
            assert_has(refusal.unwrap_err().message(), REASON);
        }
    });
}

#[test]
fn reads_the_past_states_that_are_kept() {
    in_time(|| {
        let mut app = Mirrored::start();
        app.put("app/a", "4");
        app.put("app/a", "5");
        assert_eq!(app.get("app/a --rev=12"), "app/a 5");
        assert_eq!(app.get("app/a --rev=11"), "app/a 4");
        assert_has(&app.etcdctl.fail(&["get", "app/a", "--rev=10"]), COMPACTED);
        assert_has(
            &app.etcdctl.fail(&["get", "app/a", "--rev=13"]),
            "future revision",
        );
    });
}

#[test]
fn watch_after_a_read_misses_nothing() {
    in_time(|| {
        let mut app = Mirrored::start();
        app.put("app/a", "4");
        assert_has(&app.get("app/a -w fields"), r#""Revision" : 11"#);
        app.publisher.publish(Change::delete("app/a")).unwrap();
        let mut watch = Running::start(&app.etcdctl, &["watch", "app/", "--prefix", "--rev=12"]);
        assert_eq!(watch.lines(3), ["DELETE", "app/a", ""]);
        app.put("app/d", "5");
        assert_eq!(watch.lines(3), ["PUT", "app/d", "5"]);
        assert_has(&app.etcdctl.fail(&["watch", "app/a", "--rev=5"]), COMPACTED);
    });
}

#[test]
fn never_answers_from_a_stale_mirror() {
    in_time(|| {
        let mut app = Mirrored::start();
        assert_eq!(app.get("app/a"), "app/a 3");
        app.publisher.lost(20).unwrap();
        assert_has(&app.unavailable(), "mirror is not up to date");
        assert_has(
            &app.etcdctl.run(&["endpoint", "status"]),
            "cannot read its store",
        );

        let mut snapshot = Snapshot::at(20);
        snapshot.insert("app/z", "9");
        *app.store.lock().unwrap() = Some(snapshot);
        assert_eq!(app.get("app/ --prefix"), "app/z 9");
        assert_has(&app.etcdctl.fail(&["get", "app/a", "--rev=15"]), COMPACTED);
        assert_has(
            &app.etcdctl.fail(&["watch", "app/a", "--rev=11"]),
            COMPACTED,
        );

        app.publisher = Builder::new().spawn().unwrap().0;
        eventually("the mirror ends", || app.mirror.end_reason().is_some());
        assert_has(&app.unavailable(), "server stopped");
    });
}

#[test]
fn cancels_a_watch_of_unfollowed_keys() {
    in_time(|| {
        let builder = Builder::new().followed_keys(Selector::prefix("app/"));
        let (_publisher, hub) = builder.start_revision(1).spawn().unwrap();
        let (_runtime, etcdctl) = serve(Etcd::for_hub(hub));
        assert_has(&etcdctl.fail(&["watch", "other"]), "does not follow");
    });
}

#[test]
fn bare_hub_serves_only_watches() {
    in_time(|| {
        let (mut publisher, hub) = Builder::new().start_revision(0).spawn().unwrap();
        let (_runtime, etcdctl) = serve(Etcd::for_hub(hub));
        // These bytes look like the end of a record.
        let value = [1_u64; 4].map(u64::to_le_bytes).concat();
        publisher.publish(Change::put("a", value.clone())).unwrap();
        let mut watch = Running::start(&etcdctl, &["watch", "a", "--rev=1"]);
        assert_eq!(watch.lines(3)[2].as_bytes(), value);
        assert_has(&etcdctl.fail(&["get", "a"]), "only serves watches");
        for write in ["put a 1", "del a", "lease grant 5", "compaction 1"] {
            let write: Vec<_> = write.split(' ').collect();
            assert_has(&etcdctl.fail(&write), "read-only");
        }
    });
}

#[test]
fn serves_a_source_across_outages_and_restores() {
    let start = |revision| Builder::new().start_revision(revision).spawn().unwrap().0;
    let read = |request: SnapshotRequest| Ok::<_, io::Error>(Snapshot::at(request.at_least()));
    let mut sink = Sink::new(start(10)).reader(read);
    let (mirror, driver) = sink.source().mirror(Selector::all()).unwrap();
    thread::spawn(|| driver.run());
    let (runtime, address) = listen(Etcd::for_source(mirror.clone()));
    let client = runtime.block_on(Client::connect(&address));
    let revision = || runtime.block_on(client.revision()).map_err(|it| it.code());
    let watch = |start_revision| {
        let request = WatchCreateRequest {
            key: "a".into(),
            start_revision,
            ..WatchCreateRequest::default()
        };
        let mut watch = runtime.block_on(client.watch_with(request)).unwrap();
        assert!(runtime.block_on(watch.next()).unwrap().created);
        watch
    };
    sink.live();
    assert_eq!(revision(), Ok(10));
    let mut old = watch(11);
    let _delay = sink.failed("the store is unreachable");
    assert_eq!(revision(), Err(tonic::Code::Unavailable));

    let first = mirror.mirror();
    sink.apply(Update::Start(Box::new(start(5)))).unwrap();
    sink.live();
    assert_eq!(runtime.block_on(old.next()).unwrap().compact_revision, 6);
    runtime.block_on(mirror.mirror_after_async(first.as_ref()));
    assert_eq!(revision(), Ok(5));
    let mut new = watch(6);
    let put = vec![(6, vec![Change::put("a", "1")])];
    sink.apply(Update::Transactions(put)).unwrap();
    assert_eq!(runtime.block_on(new.next()).unwrap().events.len(), 1);
}
