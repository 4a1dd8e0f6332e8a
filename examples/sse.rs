//! A hub for browsers and scripts, over server-sent events:
//!
//! ```text
//! cargo run -p kvwatch-examples --example sse --features web -- 127.0.0.1:8080
//! curl -N 'http://127.0.0.1:8080/v1/watch?prefix=clock/'
//! ```

use std::error::Error;
use std::{env, thread, time::Duration};

use kvwatch::{Builder, Change};
use kvwatch_http::{Feed, Listener};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = env::args().nth(1).ok_or("usage: sse ADDRESS")?;
    let (mut publisher, hub) = Builder::new().spawn()?;
    thread::spawn(move || {
        for tick in 0.. {
            let change = Change::put("clock/ticks", format!("{tick}"));
            publisher.publish(change).expect("the engine runs");
            thread::sleep(Duration::from_millis(100));
        }
    });

    let app: axum::Router = Feed::new(hub).public();
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);
    Ok(axum::serve(Listener::new(listener), app).await?)
}
