//! The two servers in Rust. Each prints its port, and then serves `POST /publish` and `GET /v1/watch`.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use axum::Router;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::stream;
use kvwatch::mirror::Snapshot;
use kvwatch::{Builder, Change, Mirror, Selector};
use kvwatch_http::{Feed, Listener};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::broadcast;

use crate::Result;

/// Also serves the state of this many keys below `state/`.
pub(crate) fn kvwatch(keys: usize) -> Result<()> {
    let (publisher, hub) = Builder::new().spawn()?;
    let mut state = Snapshot::at(0);
    state.extend((0..keys).map(|nth| (format!("state/{nth:07}"), "x".repeat(100))));
    let read = move |_| Ok::<_, Infallible>(state.clone());
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("state/"), read)?;
    thread::spawn(move || driver.run());
    mirror.wait_for(0, Duration::MAX)?;
    let publisher = Arc::new(Mutex::new(publisher));
    let publish = async move |value: Bytes| {
        let published = publisher.lock().publish(Change::put("key", value));
        published.expect("the hub runs");
    };
    let feed = Feed::with_state(mirror).max_streams(usize::MAX).public();
    serve(feed.route("/publish", post(publish)))
}

/// It only forwards the value with an id: there is no JSON, no history and no selector.
pub(crate) fn axum_broadcast() -> Result<()> {
    let sender = broadcast::Sender::<Arc<(String, String)>>::new(1024);
    let (subscriptions, ids) = (sender.clone(), Arc::new(AtomicU64::new(0)));
    let publish = async move |value: String| {
        let id = ids.fetch_add(1, Ordering::Relaxed).to_string();
        drop(sender.send(Arc::new((id, value))));
    };
    let watch = async move || {
        let events = stream::unfold(subscriptions.subscribe(), async |mut receiver| {
            let message = receiver.recv().await.ok()?;
            let event = Event::default().id(&message.0).data(&message.1);
            Some((Ok::<_, Infallible>(event), receiver))
        });
        Sse::new(events).keep_alive(KeepAlive::default())
    };
    serve(
        Router::new()
            .route("/v1/watch", get(watch))
            .route("/publish", post(publish)),
    )
}

fn serve(router: Router) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        println!("{}", listener.local_addr()?.port());
        Ok(axum::serve(Listener::new(listener), router).await?)
    })
}
