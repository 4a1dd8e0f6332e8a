//! Borrowed changes go through a draft, and a node of a cluster controls its gRPC server.

use std::error::Error;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt, StreamExt, stream};
use kvwatch::{Builder, Draft, Event, PrevValue, RecvError, Selector, WatchOptions, Watcher};
use kvwatch_etcd::wire::etcdserverpb::maintenance_client::MaintenanceClient;
use kvwatch_etcd::wire::etcdserverpb::watch_client::WatchClient;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{StatusRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use kvwatch_etcd::{Etcd, Limits};
use tokio::net::TcpListener;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const LONG: Duration = Duration::from_secs(60);

fn items(watcher: &mut Watcher) -> String {
    let describe = |item| match item {
        Ok::<Event, _>(event) => match event.value() {
            Some(value) => format!("{} {}={value}", event.revision(), event.key()),
            None => format!("{} -{}", event.revision(), event.key()),
        },
        Err(RecvError::Lagged(lag)) => format!("lag {}-{}", lag.first, lag.last),
        Err(error) => format!("{error:?}"),
    };
    Vec::from_iter(watcher.try_iter().map(describe)).join(", ")
}

fn apply(draft: &mut Draft<'_>, index: u64, entry: &str) {
    draft.at(index);
    for (key, value) in entry.split(' ').filter_map(|change| change.split_once('=')) {
        draft.put(key, value);
    }
}

fn drafts() -> Result {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch(Selector::all())?;
    let page = b"port80".to_vec();
    let revision = publisher.draft().put(&page[..4], &page[4..]).delete("host").publish()?;
    println!("one transaction: {revision}: {}", items(&mut watcher));

    let mut draft = publisher.draft();
    for (index, entry) in [(5, "a=1 b=1"), (6, ""), (8, "a=2")] {
        apply(&mut draft, index, entry);
    }
    println!("a chunk: {}: {}", draft.publish()?, items(&mut watcher));
    println!("the draft again: {}: {}", draft.at(9).delete("a").publish()?, items(&mut watcher));
    println!("a chunk without entries: {}", draft.publish()?);
    drop(draft);

    let mut with_prev = hub.watch_with("b", WatchOptions::new().prev_value(true))?;
    publisher.draft().at(10).push(b"b", Some(b"2"), PrevValue::Value(b"1")).publish()?;
    println!("previous value: {}", with_prev.recv()?.prev_value() == PrevValue::Value("1".into()));
    watcher.recv()?;

    let refused = publisher.draft().at(10).put("a", "old").publish().unwrap_err();
    println!("refused: {:?}", Vec::from_iter(refused.into_input().iter().map(|entry| (entry.0, entry.1.len()))));
    publisher.draft().at(11).put("a", "dropped");
    publisher.draft().at(12).put("a", "3").publish()?;
    println!("dropped: {}", items(&mut watcher));

    let mut draft = publisher.draft();
    for number in 0..100 {
        draft.put(format!("k{number}"), vec![b'v'; 10 * number]);
    }
    draft.publish()?;
    let events: Vec<Event> = watcher.try_iter().collect::<std::result::Result<_, _>>()?;
    drop((draft, watcher, with_prev));
    drop(publisher);
    let bytes: usize = events.iter().map(|event| event.value().map_or(0, |value| value.len())).sum();
    let have_bookmarks = events.iter().all(|event| event.bookmark() == hub.bookmark());
    println!("kept events: {}, {bytes} bytes, bookmarks: {have_bookmarks}", events.len());
    Ok(())
}

fn cancelled() -> Result {
    let (mut publisher, hub, dispatcher) = Builder::new().inline_dispatch(false).ingress_capacity(1).build()?;
    let mut watcher = hub.watch("a")?;
    let mut draft = publisher.draft();
    draft.at(1).put("a", "1").publish()?;
    println!("waits for capacity: {}", draft.at(2).put("a", "2").publish_async().now_or_never().is_none());
    std::thread::spawn(|| dispatcher.run());
    hub.wait_for(futures::executor::block_on(draft.publish_async())?, LONG)?;
    println!("after a cancelled publish: {}", items(&mut watcher));
    Ok(())
}

async fn watch(channel: &Channel, key: &'static str, requires_leader: bool) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest { key: key.into(), progress_notify: key == "quiet", ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = Request::new(stream::iter([create]).chain(stream::pending()));
    if requires_leader {
        request.metadata_mut().insert("hasleader", "true".parse()?);
    }
    let mut responses = WatchClient::new(channel.clone()).watch(request).await?.into_inner();
    assert!(responses.message().await?.ok_or("no response")?.created);
    Ok(responses)
}

/// The revisions of the events, the last progress, and the end.
async fn read_to_end(mut responses: Streaming<WatchResponse>) -> Result<String> {
    let (mut revisions, mut progress) = (Vec::new(), None);
    loop {
        match responses.message().await {
            Ok(None) => return Err("an end without a status".into()),
            Ok(Some(response)) if response.events.is_empty() => progress = response.header.map(|header| header.revision),
            Ok(Some(response)) => revisions.extend(response.events.into_iter().flat_map(|event| event.kv).map(|kv| kv.mod_revision)),
            Err(status) => return Ok(format!("events {revisions:?}, progress {progress:?}, then {:?}", status.code())),
        }
    }
}

async fn node() -> Result {
    let (mut publisher, hub) = Builder::new().spawn()?;
    publisher.draft().at(1).publish_async().await?;
    hub.wait_for_async(1).await?;
    let mut limits = Limits::default();
    (limits.watches_in_reserve, limits.answer_bytes_for_writes) = (10, 1 << 20);
    let etcd = Etcd::for_hub(hub.clone()).limits(limits).build();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr()?))?;
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = tokio::spawn(etcd.clone().serve_on(listener, async |stream| Ok(stream), stopped.map(drop), LONG));
    let channel = endpoint.connect().await?;

    let strict = watch(&channel, "port", true).await?;
    let (patient, quiet) = (watch(&channel, "port", false).await?, watch(&channel, "quiet", false).await?);
    let mut embedded = hub.watch("port")?;
    let mut maintenance = MaintenanceClient::new(channel.clone());
    etcd.set_has_leader(false);
    println!("requires a leader: {}", read_to_end(strict).await?);
    let status = maintenance.status(StatusRequest {}).await?.into_inner();
    println!("without a leader: {}, {:?}", status.leader, status.errors);
    etcd.set_has_leader(true);
    let status = maintenance.status(StatusRequest {}).await?.into_inner();
    println!("with a leader: {}, {:?}", status.leader != 0, status.errors);

    publisher.draft().at(3).put("port", "80").at(7).put("port", "81").at(9).publish_async().await?;
    drop(stop);
    println!("at the stop: {}", read_to_end(patient).await?);
    println!("quiet at the stop: {}", read_to_end(quiet).await?);
    drop((maintenance, channel));
    println!("cut off: {}", serving.await??);
    publisher.draft().at(10).put("port", "82").publish_async().await?;
    println!("the hub goes on: {}", items(&mut embedded));
    Ok(())
}

async fn failed() -> Result {
    let (_publisher, hub, dispatcher) = Builder::new().start_revision(1).build()?;
    drop(dispatcher);
    println!("a failed engine is an error: {}", Etcd::for_hub(hub).build().serve("127.0.0.1:0").await.is_err());
    Ok(())
}

pub fn main() -> Result {
    drafts()?;
    cancelled()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(node())?;
    runtime.block_on(failed())
}
