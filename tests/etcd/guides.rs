//! The adapter of `docs/library/migrating.md`, behind the servers of `docs/etcd/grpc.md`.
#![expect(dead_code, reason = "the engine's tests use the rest of the adapter")]

use kvwatch_tests::etcd::{Certificates, Etcdctl, free_port};
use tokio::runtime::Runtime;

use crate::etcdctl::Running;

include!("../support/snippets/adapter.rs");

fn apply(runtime: &Runtime, watches: &mut Watches, index: Revision) {
    let changes = vec![Change::put("app/index", index.to_string())];
    runtime
        .block_on(watches.apply(async { Ok(vec![(index, changes)]) }))
        .unwrap();
}

#[test]
fn guide_shows_these_snippets() {
    let guide = include_str!("../../docs/etcd/grpc.md");
    let serve = include_str!("../support/snippets/serve.rs");
    assert!(guide.contains(serve) && include_str!("../../README.md").contains(serve));
    assert!(guide.contains(include_str!("../support/snippets/serve_with_tls.rs")));
    assert!(guide.contains(include_str!("../support/snippets/allow_page.rs")));
    let reference = include_str!("../../docs/etcd/reference/api.md");
    assert!(reference.contains(include_str!("../support/snippets/cluster_key.rs")));
}

mod plain {
    use std::io::{BufRead, BufReader};
    use std::net::TcpStream;
    use std::process::{Child, Stdio};
    use std::thread;
    use std::time::Duration;

    use kvwatch::Change;
    use kvwatch_tests::eventually;

    use super::{Etcdctl, Runtime, free_port};

    include!("../support/snippets/serve.rs");

    /// Killed when it is dropped.
    struct Watch(Child);

    impl Drop for Watch {
        fn drop(&mut self) {
            drop((self.0.kill(), self.0.wait()));
        }
    }

    /// Runs the program, whose store writes all the time, until the result is dropped.
    fn start(address: &'static str) -> (Runtime, flume::Sender<()>) {
        // A process that another test starts keeps the old listener until its `exec`, and `serve` would fail to bind.
        eventually("the port is free", || TcpStream::connect(address).is_err());
        let (running, stopped) = flume::bounded::<()>(0);
        // With one worker, dropping the runtime acts like a kill. A second worker could still poll the connection,
        // and send etcdctl a cancellation.
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(serve(address, move |mut publisher| {
            while !stopped.is_disconnected() {
                publisher.publish(Change::put("app/port", "80")).unwrap();
                thread::sleep(Duration::from_millis(10));
            }
        }));
        (runtime, running)
    }

    #[test]
    fn each_restart_ends_a_running_watch() {
        let address: &str = format!("127.0.0.1:{}", free_port()).leak();
        let mut program = start(address);
        for _ in 0..3 {
            let mut command = Etcdctl::new(address).command(&["watch", "--prefix", "app/"]);
            let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
            let mut watch = Watch(command.spawn().unwrap());
            let mut lines = BufReader::new(watch.0.stdout.take().unwrap()).lines();
            assert_eq!(lines.next().unwrap().unwrap(), "PUT");
            drop(program);
            program = start(address);
            eventually("the watch ends", || watch.0.try_wait().unwrap().is_some());
            let error = std::io::read_to_string(watch.0.stderr.take().unwrap()).unwrap();
            assert!(error.contains("has been compacted"), "{error}");
        }
    }
}

#[cfg(feature = "sources")]
mod for_page {
    use axum::body::Body;
    use kvwatch_etcd::gateway;
    use tonic::service::Routes;
    use tower::ServiceExt as _;

    use super::Watches;

    include!("../support/snippets/allow_page.rs");

    /// The status of a response, and whether the page may read it.
    async fn post(router: &Router, origin: Option<&str>) -> (u16, bool) {
        let mut request = http::Request::post("/v3/maintenance/status");
        if let Some(origin) = origin {
            request = request.header(ORIGIN, origin);
        }
        let request = request.body(Body::empty()).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        let may_read = response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN);
        (response.status().as_u16(), may_read)
    }

    #[tokio::test]
    async fn gateway_serves_only_the_allowed_page() {
        let (_watches, hub) = Watches::start(Some(7), 1).unwrap();
        let etcd = Etcd::for_hub(hub).build();
        let chosen = gateway::routes(Routes::new(etcd.maintenance()), &etcd.layer());
        let allowing = gateway_for_page(&etcd);
        for router in [&etcd.gateway(), &chosen, &allowing] {
            assert_eq!(post(router, None).await, (200, false));
            for origin in ["https://other.example", "null"] {
                assert_eq!(post(router, Some(origin)).await, (403, false));
            }
        }
        let page = Some("https://app.example");
        assert_eq!(post(&etcd.gateway(), page).await, (403, false));
        assert_eq!(post(&allowing, page).await, (200, true));
    }
}

mod with_tls {
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::{Certificates, Etcdctl, Running, Runtime, Watches, apply};

    include!("../support/snippets/serve_with_tls.rs");

    #[test]
    fn first_entry_reaches_a_user() {
        let runtime = Runtime::new().unwrap();
        let files = Certificates::new();
        let chain = vec![PemObject::from_pem_file(files.path("server.pem")).unwrap()];
        let key = PemObject::from_pem_file(files.path("server.key")).unwrap();
        #[expect(deprecated, reason = "the workspace builds rustls with ring")]
        let tls = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let (mut watches, hub) = Watches::start(Some(7), 0).unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let serving = runtime.spawn(serve_with_tls(hub, listener, tls, async {
            _ = stopped.await;
        }));

        let _silent = std::net::TcpStream::connect(address).unwrap();
        let login = ["--cacert", files.path("ca.pem"), "--user", "app:secret"];
        let etcdctl = Etcdctl::new(&format!("https://{address}")).with(&login);
        let mut client = Running::start(&etcdctl, &["watch", "app/index", "--rev=1"]);
        apply(&runtime, &mut watches, 1);
        assert_eq!(client.lines(3).join(" "), "PUT app/index 1");
        drop(stop);
        runtime.block_on(serving).unwrap().unwrap();
    }
}

mod in_cluster {
    use std::sync::Arc;

    use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, RangeRequest, StatusRequest};
    use kvwatch_etcd::{Etcd, User};
    use kvwatch_tests::etcd::Client;

    use super::{Watches, free_port};

    include!("../support/snippets/cluster_key.rs");

    #[tokio::test]
    async fn token_holds_wherever_the_key_is() {
        let (_watches, hub) = Watches::start(Some(7), 1).unwrap();
        let node = async |key| {
            let builder = Etcd::for_hub(hub.clone()).user(User::new("app", "secret"));
            let etcd = builder
                .signed_tokens(Arc::new(ClusterKey([key; 32])))
                .build();
            let address = format!("127.0.0.1:{}", free_port());
            tokio::spawn(etcd.clone().serve(address.clone()));
            (etcd, Client::connect(&address).await)
        };
        let (etcd, first) = node(1).await;
        let login = AuthenticateRequest {
            name: "app".into(),
            password: "secret".into(),
        };
        let token = first
            .auth()
            .authenticate(login)
            .await
            .unwrap()
            .into_inner()
            .token;
        for key in [1, 2] {
            let client = node(key).await.1.with_token(&token);
            let status = client
                .maintenance()
                .status(client.request(StatusRequest {}))
                .await;
            assert_eq!(status.is_ok(), key == 1);
        }

        // "Permission denied" would count as healthy.
        etcd.set_has_leader(false);
        let probe = first.with_token(&token).request(RangeRequest {
            key: "health".into(),
            ..RangeRequest::default()
        });
        assert_eq!(
            first.kv().range(probe).await.unwrap_err().message(),
            "etcdserver: no leader"
        );
    }
}
