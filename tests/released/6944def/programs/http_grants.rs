//! A router that gives each user their own keys, and shuts down gracefully.

use std::error::Error;
use std::time::Duration;

use axum::http::{StatusCode, request::Parts};
use futures::{FutureExt, StreamExt};
use kvwatch::{Builder, Change, Selector};
use kvwatch_http::{ClientError, Feed, Grant, HttpSource, Listener};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = stopped.map(drop).shared();
    let feed = Feed::new(hub).allow_host("app.example").allow_origin("https://app.example");
    let feed = feed.heartbeat(Duration::from_secs(30)).max_streams(100).shutdown(stopped.clone());
    let app = feed.authorize(async |request: Parts| {
        let token = request.headers.get("authorization").and_then(|it| it.to_str().ok());
        let user = token.and_then(|it| it.strip_prefix("Bearer ")).ok_or(StatusCode::UNAUTHORIZED)?;
        Ok(Grant::new(Selector::prefix(format!("users/{user}/"))).expires_in(Duration::from_secs(900)))
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let source = HttpSource::to(format!("http://{}", listener.local_addr()?));
    let listener = Listener::new(listener).write_timeout(Duration::from_secs(60));
    let server = tokio::spawn(axum::serve(listener, app).with_graceful_shutdown(stopped).into_future());

    for (who, source) in [
        ("nobody", source.clone()),
        ("ada for bob's keys", source.clone().token("ada").keys(Selector::prefix("users/bob/"))),
        ("another scheme", HttpSource::to("ftp://127.0.0.1")),
    ] {
        match source.connect().await {
            Err(ClientError::Refused { status, .. }) => println!("{who}: status {status}"),
            Err(ClientError::Url { .. }) => println!("{who}: unusable URL"),
            other => println!("{who}: {other:?}"),
        }
    }

    let ada = source.token_from(|| Ok("ada".into())).connect().await?;
    println!("ada follows her keys: {}", *ada.keys() == Selector::prefix("users/ada/"));
    let mut own = ada.hub().watch(ada.keys())?;
    publisher.publish_async(Change::put("users/bob/mail", "1")).await?;
    publisher.publish_async(Change::put("users/ada/mail", "2")).await?;
    println!("{:?}", own.next().await.unwrap()?);

    stop.send(()).unwrap();
    server.await??;
    println!("the server has stopped beside an open stream");
    Ok(())
}
