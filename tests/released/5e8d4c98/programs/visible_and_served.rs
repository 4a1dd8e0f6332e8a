//! Published events are visible without a `flush`, a drain ends at the call, and one call serves a hub over gRPC.

use std::error::Error;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use futures::{StreamExt, stream};
use kvwatch::{Builder, Change, Latest, RecvError, WatchOptions, Watcher};
use kvwatch_etcd::Etcd;
use kvwatch_etcd::wire::etcdserverpb::watch_client::WatchClient;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tonic::transport::Endpoint;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn put(key: &'static str) -> Change {
    Change::put(key, "v")
}

fn items(watcher: &mut Watcher) -> Vec<String> {
    let describe = |item| match item {
        Ok::<kvwatch::Event, _>(event) => format!("{}", event.revision()),
        Err(RecvError::Lagged(lag)) => format!("lag {}-{} heals={}", lag.first, lag.last, lag.heals),
        Err(error) => format!("{error:?}"),
    };
    watcher.try_iter().map(describe).collect()
}

fn visible() -> Result {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let (mut busy, mut quiet) = (hub.watch("a")?, hub.watch("b")?);
    let mut latest = Latest::new(hub.watch("b")?);
    let store = thread::spawn(move || {
        for key in ["a"; 50].into_iter().chain(["b"]) {
            publisher.publish(put(key)).unwrap();
        }
        publisher
    });
    let mut publisher = store.join().unwrap();
    println!("latest: {}", latest.try_recv()?.revision());
    println!("from another thread: {}", quiet.try_recv()?.revision());
    println!("burst: {}", busy.try_iter().count());

    let bookmark = quiet.bookmark();
    for _ in 0..3 {
        publisher.publish(put("c"))?;
    }
    let mut resumed = hub.watch_with("c", WatchOptions::new().after(bookmark))?;
    println!("resumed: {:?}", items(&mut resumed));

    publisher.lost(60)?;
    publisher.publish(put("c"))?;
    publisher.resync(70, [put("c")])?;
    println!("gaps: {:?}", items(&mut resumed));
    Ok(())
}

fn drained() -> Result {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch("a")?;
    for _ in 0..2_000 {
        publisher.publish(put("a"))?;
    }
    watcher.drain();
    println!("registered after the drain: {}", hub.watchers().len());
    for _ in 0..2_000 {
        publisher.publish(put("a"))?;
    }
    let (events, end) = (watcher.iter().count(), watcher.end_reason());
    println!("drained: {events}, {end:?}, at {}", watcher.bookmark().revision);
    Ok(())
}

/// An apply loop with the dispatcher as a task, Raft's indexes as revisions, and a client of etcd's API.
async fn served() -> Result {
    let (mut publisher, hub, dispatcher) = Builder::new().inline_dispatch(false).build()?;
    tokio::spawn(dispatcher.run_async());
    publisher.publish_transactions_async([(1, None)]).await?;

    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?;
    let etcd = Etcd::for_hub(hub).build();
    println!("a port in use: {:?}", etcd.clone().serve(address).await.unwrap_err().kind());
    drop(taken);

    let serving = tokio::spawn(etcd.serve(address));
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let channel = loop {
        match endpoint.connect().await {
            Ok(channel) => break channel,
            Err(error) if serving.is_finished() => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    let create = WatchCreateRequest { key: "app/port".into(), start_revision: 3, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    println!("created: {}", responses.message().await?.ok_or("no response")?.created);

    let chunk = [(2, Some(put("app/port"))), (5, Some(put("app/port"))), (6, None), (9, Some(put("app/port")))];
    publisher.publish_transactions_async(chunk).await?;
    drop(publisher);
    let mut revisions = Vec::new();
    let status = loop {
        match responses.message().await {
            Ok(response) => {
                let events = response.ok_or("an end without a status")?.events;
                revisions.extend(events.into_iter().flat_map(|event| event.kv).map(|kv| kv.mod_revision));
            }
            Err(status) => break status,
        }
    };
    println!("over gRPC: {revisions:?}, then {:?}", status.code());
    drop(responses);
    println!("serve: {:?}", serving.await?.map_err(|error| error.kind()));
    Ok(())
}

pub fn main() -> Result {
    visible()?;
    drained()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(served())
}
