//! A mirror that etcd's clients read and watch, without a store of its own; and a heartbeat of a quiet watcher.

use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use futures::{StreamExt, stream};
use kvwatch::mirror::Snapshot;
use kvwatch::progress::EventOrProgress;
use kvwatch::{Builder, Change, Mirror, Selector, WatcherExt};
use kvwatch_etcd::Etcd;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::watch_client::WatchClient;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().epoch(0x5eed).spawn()?;
    let mut quiet = hub.watch("quiet")?.with_progress(u64::MAX);
    match quiet.recv_or_progress_async(tokio::time::sleep(Duration::from_millis(1))).await? {
        EventOrProgress::Progress(bookmark) => println!("heartbeat at {bookmark}"),
        EventOrProgress::Event(event) => println!("{event:?}"),
    }

    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), |_| Ok::<_, Infallible>(Snapshot::at(0)))?;
    std::thread::spawn(move || driver.run());
    mirror.wait_for_async(0).await?;
    let revision = publisher.publish_async(Change::put("motd", "a plain value of more than thirty-two bytes")).await?;
    mirror.wait_for_async(revision).await?;

    let etcd = Etcd::for_mirror(mirror).build();
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?;
    let url = format!("http://{}", incoming.local_addr()?);
    let server = Server::builder().layer(etcd.layer()).add_service(etcd.kv()).add_service(etcd.watch());
    tokio::spawn(server.serve_with_incoming(incoming));
    let channel = Channel::from_shared(url)?.connect().await?;

    let mut kv = KvClient::new(channel.clone());
    let found = kv.range(RangeRequest { key: "motd".into(), ..Default::default() }).await?.into_inner();
    println!("{:?} at revision {}", found.kvs[0].value, found.kvs[0].mod_revision);
    let put = kv.put(PutRequest { key: "motd".into(), ..Default::default() }).await;
    println!("a put is refused: {}", put.is_err());

    let create = WatchCreateRequest { key: "motd".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    println!("created: {}", responses.message().await?.unwrap().created);
    publisher.publish_async(Change::put("motd", "hello")).await?;
    let changed = responses.message().await?.unwrap().events.remove(0).kv.unwrap();
    println!("{:?} at revision {}", changed.value, changed.mod_revision);
    Ok(())
}
