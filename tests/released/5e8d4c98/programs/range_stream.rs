//! A range that exceeds a client's limit on messages, read through `RangeStream`. The argument is an empty directory.

use std::env;
use std::path::PathBuf;

use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use kvwatch_server::{AnyError, ListenAddress, ServerOptions};
use tokio::sync::oneshot;
use tonic::transport::Channel;

#[tokio::main]
pub async fn main() -> Result<(), AnyError> {
    let data = PathBuf::from(env::args().nth(1).unwrap()).join("store");
    let mut options = ServerOptions::new(&data);
    options.listen = vec!["http://127.0.0.1:0".parse::<ListenAddress>()?];
    let (listening, address) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(options.serve(
        |addresses| {
            listening
                .send(addresses[0].socket_address().unwrap())
                .unwrap()
        },
        async { stopped.await.unwrap() },
    ));
    let endpoint = Channel::from_shared(format!("http://{}", address.await?))?;
    let mut client = KvClient::new(endpoint.connect().await?);
    for key in b'a'..=b'j' {
        let put = PutRequest {
            key: vec![key].into(),
            value: vec![key; 500_000].into(),
            ..Default::default()
        };
        client.put(put).await?;
    }

    for (name, limit, revision) in [("all", 0, 0), ("limited", 7, 0), ("past", 0, 5)] {
        let range = RangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            limit,
            revision,
            ..Default::default()
        };
        let mut parts = client.range_stream(range).await?.into_inner();
        let mut keys = String::new();
        let mut last = RangeResponse::default();
        while let Some(part) = parts.message().await? {
            last = part.range_response.unwrap();
            for entry in &last.kvs {
                assert!(entry.value == entry.key.repeat(500_000));
                keys += str::from_utf8(&entry.key)?;
            }
        }
        println!("{name}: {keys} of {}, more: {}", last.count, last.more);
    }
    drop(client);
    stop.send(()).unwrap();
    server.await??;
    Ok(())
}
