//! A store behind the HTTP router, and a blocking client: events, a mirror, a relay, a resume and the end.

use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use kvwatch::mirror::Snapshot;
use kvwatch::{Backoff, Builder, Change, Mirror, PrevValue, Selector, WatchError, WatchOptions};
use kvwatch_http::{Feed, HttpSource, Listener};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

const PATIENCE: Duration = Duration::from_secs(60);

fn serve(runtime: &Runtime, feed: Feed) -> std::io::Result<String> {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let url = format!("http://{}/live", listener.local_addr()?);
    let app = axum::Router::new().nest("/live", feed.public());
    runtime.spawn(axum::serve(Listener::new(listener), app).into_future());
    Ok(url)
}

pub fn main() -> Result<(), Box<dyn Error>> {
    let runtime = Runtime::new()?;
    let (mut publisher, hub) = Builder::new().epoch(0x5eed).spawn()?;
    let (state, mut driver) = Mirror::watch(&hub, Selector::all(), |_| Ok::<_, Infallible>(Snapshot::at(0)))?;
    std::thread::spawn(move || driver.run());
    state.wait_for(0, PATIENCE)?;
    state.wait_for(publisher.publish(Change::put("settings/theme", "light"))?, PATIENCE)?;
    let url = serve(&runtime, Feed::with_state(state))?;

    let source = HttpSource::to(&url).keys(Selector::prefix("settings/")).prev_value(true);
    let client = source.clone().connect_blocking()?;
    let start = client.hub().bookmark();
    println!("connected at {start}");
    println!("other keys are refused: {}", matches!(client.hub().watch("secret"), Err(WatchError::NotFollowed)));
    let mut theme = client.hub().watch_with("settings/theme", WatchOptions::new().prev_value(true))?;
    let (mirror, mut driver) = client.mirror(client.keys())?;
    std::thread::spawn(move || driver.run_retrying(Backoff::default()));

    publisher.publish(Change::put("secret", "1"))?;
    let revision = publisher.publish_transaction([
        Change::put("settings/theme", "dark").with_prev_value(PrevValue::Value("light".into())),
        Change::put("settings/icon", &b"\xff\0"[..]),
    ])?;
    let event = theme.recv()?;
    println!("{}: {:?} was {:?}", event.revision(), event.value(), event.prev_value());
    for (key, value) in mirror.wait_for(revision, PATIENCE)?.iter() {
        println!("mirror: {key:?} = {value:?}");
    }

    let resumed = source.resume([start]).connect_blocking()?;
    let mut missed = resumed.hub().watch_with(resumed.keys(), WatchOptions::new().after(start))?;
    println!("missed: {:?}, {:?}", missed.recv()?.key(), missed.recv()?.key());

    let relay = serve(&runtime, Feed::relay(HttpSource::to(url).connect_blocking()?))?;
    let relayed = runtime.block_on(HttpSource::to(relay).connect())?;
    let mut icon = relayed.hub().watch("settings/icon")?;
    publisher.publish(Change::delete("settings/icon"))?;
    println!("through a relay: {:?} in epoch {:x}", icon.recv()?, relayed.hub().epoch());

    client.close();
    println!("after the close: {:?}", theme.recv());
    Ok(())
}
