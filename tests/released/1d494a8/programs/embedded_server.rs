//! The server within a program, with the calls that this release added, and the JSON API as routes.

use std::path::PathBuf;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use kvwatch_etcd::Etcd;
use kvwatch_etcd::wire::etcdserverpb::auth_client::AuthClient;
use kvwatch_etcd::wire::etcdserverpb::lease_client::LeaseClient;
use kvwatch_etcd::wire::etcdserverpb::{AuthRoleAddRequest, AuthRoleListRequest, LeaseGrantRequest};
use kvwatch_etcd::wire::v3lockpb::LockRequest;
use kvwatch_etcd::wire::v3lockpb::lock_client::LockClient;
use kvwatch_server::{AnyError, ListenAddress, ServerOptions, Store, StoreOptions};
use tokio::sync::oneshot;
use tonic::transport::Channel;
use tower::ServiceExt;

#[tokio::main]
pub async fn main() -> Result<(), AnyError> {
    let data = PathBuf::from(std::env::args().nth(1).ok_or("which directory?")?).join("store");
    let mut options = ServerOptions::new(&data);
    options.listen = vec!["http://127.0.0.1:0".parse::<ListenAddress>()?];
    options.name = String::from("embedded");
    options.max_txn_ops_total = 1_000;
    let (listening, address) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(options.serve(
        |addresses| listening.send(addresses[0].socket_address().unwrap()).unwrap(),
        async { stopped.await.unwrap() },
    ));
    let channel = Channel::from_shared(format!("http://{}", address.await?))?.connect().await?;

    LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 3_600, id: 0x2a }).await?;
    let lock = LockRequest { name: "job".into(), lease: 0x2a };
    println!("locked: {:?}", LockClient::new(channel.clone()).lock(lock).await?.into_inner().key);
    let mut auth = AuthClient::new(channel);
    auth.role_add(AuthRoleAddRequest { name: "reader".into() }).await?;
    println!("roles: {:?}", auth.role_list(AuthRoleListRequest {}).await?.into_inner().roles);
    drop(auth);
    stop.send(()).unwrap();
    server.await??;

    let store = Arc::new(Store::open(&data, &StoreOptions::default())?);
    let routes: axum::Router = Etcd::builder(store.hub(), store).build().gateway();
    let range = http::Request::post("/v3/kv/range").body(Body::from(r#"{"key":"am9iLzJh"}"#))?;
    let response = routes.oneshot(range).await?;
    println!("{}", response.status());
    let found: serde_json::Value = serde_json::from_slice(&to_bytes(response.into_body(), 4096).await?)?;
    println!("{} of lease {}", found["kvs"][0]["key"], found["kvs"][0]["lease"]);
    Ok(())
}
