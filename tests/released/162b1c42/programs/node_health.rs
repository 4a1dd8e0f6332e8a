//! Probes of a node that serves only a hub: gRPC's health check, and the read of `etcdctl endpoint health`.

use std::error::Error;
use std::future::pending;
use std::time::Duration;

use kvwatch::Builder;
use kvwatch_etcd::Etcd;
use kvwatch_etcd::wire::etcdserverpb::RangeRequest;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use tokio::net::TcpListener;
use tonic::transport::Channel;
use tower::ServiceExt;

/// The frame of a request for the whole server, which has no fields.
const EMPTY_MESSAGE: &str = "\0\0\0\0\0";
/// The frame of a response with the status SERVING.
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let etcd = Etcd::for_hub(hub).build();
    tokio::spawn(etcd.serve_on(listener, async |stream| Ok(stream), pending(), Duration::ZERO));
    let channel = Channel::from_shared(url)?.connect().await?;

    let check = http::Request::post("/grpc.health.v1.Health/Check")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(tonic::body::Body::new(EMPTY_MESSAGE.to_owned()))?;
    let body = channel.clone().oneshot(check).await?.into_body();
    let frame = axum::body::to_bytes(axum::body::Body::new(body), 1024).await?;
    println!("serving: {}", frame == SERVING);

    let read = RangeRequest { key: "health".into(), ..Default::default() };
    let refusal = KvClient::new(channel).range(read).await.unwrap_err();
    println!("the key health: {:?}, {}", refusal.code(), refusal.message());
    Ok(())
}
