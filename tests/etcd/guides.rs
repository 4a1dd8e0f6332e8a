//! The adapter of `docs/library/migrating.md`, behind the servers of `docs/etcd/grpc.md`.
#![expect(dead_code, reason = "the engine's tests use the rest of the adapter")]

use kvwatch_tests::etcd::{Certificates, Etcdctl, free_port};
use kvwatch_tests::eventually;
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
    let reference = include_str!("../../docs/etcd/reference/api.md");
    assert!(reference.contains(include_str!("../support/snippets/cluster_key.rs")));
}

mod plain {
    use futures::FutureExt;

    use super::{Etcdctl, Running, Runtime, Watches, apply, eventually, free_port};

    include!("../support/snippets/serve.rs");

    #[test]
    fn early_client_misses_nothing_across_a_reconnect() {
        let runtime = Runtime::new().unwrap();
        let _entered = runtime.enter();
        let (mut watches, hub) = Watches::start(Some(7), 0).unwrap();
        let address: &str = format!("127.0.0.1:{}", free_port()).leak();
        let mut serving = Box::pin(serve(hub.clone(), address));
        assert!((&mut serving).now_or_never().is_none());
        std::net::TcpStream::connect(address).expect_err("it serves revision 0");
        let serving = runtime.spawn(serving);
        let mut client = Running::start(&Etcdctl::new(address), &["watch", "app/index"]);
        runtime
            .block_on(watches.apply(async { Ok(vec![(1, Vec::new())]) }))
            .unwrap();
        eventually("the client watches", || hub.watchers().len() == 1);
        // The confirmation of the watch must leave before the link is lost.
        _ = Etcdctl::new(address).run(&["endpoint", "health"]);

        serving.abort();
        runtime.block_on(serving).unwrap_err();
        runtime.block_on(hub.unwatched());
        apply(&runtime, &mut watches, 2);
        apply(&runtime, &mut watches, 3);
        // A process that another test starts keeps the old listener until its `exec`, and `serve` would fail to bind.
        eventually("the port is free", || {
            std::net::TcpStream::connect(address).is_err()
        });
        runtime.spawn(serve(hub, address));
        assert_eq!(client.lines(6).join(" "), "PUT app/index 2 PUT app/index 3");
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
