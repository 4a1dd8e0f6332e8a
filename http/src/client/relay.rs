//! A feed that serves the hub of a client.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvwatch::{Backoff, Mirror};
use parking_lot::Mutex;

use super::handle::{Client, has_ended};
use crate::server::Feed;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));

impl Feed {
    /// Serves what a client follows, so that many clients cost the upstream server one connection.
    ///
    /// The relay keeps the state in memory if the upstream serves it, and continues after a restore. Bookmarks are
    /// valid on both servers. While the upstream is unreachable, clients get the last state and no changes.
    ///
    /// ```
    /// use kvwatch_http::{Feed, HttpSource};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().spawn()?;
    /// # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    /// # let upstream = format!("http://{}", listener.local_addr()?);
    /// # tokio::spawn(axum::serve(listener, Feed::new(hub).public()).into_future());
    /// let client = HttpSource::to(upstream).connect().await?;
    /// let relay: axum::Router = Feed::relay(client).public();
    /// # Ok(())
    /// # }
    /// ```
    pub fn relay(client: Client) -> Self {
        let current = Mutex::new(start_mirror(&client));
        Self::from_fn(move || {
            let mut mirror = current.lock();
            if mirror.as_ref().is_none_or(|it| has_ended(&it.hub())) {
                // Until the next hub exists, the ended one tells clients to come back.
                let has_state = client.shared.has_state.load(Ordering::Relaxed);
                *mirror = start_mirror(&client).or_else(|| mirror.take_if(|_| has_state));
            }
            (client.hub(), mirror.clone())
        })
    }
}

fn start_mirror(client: &Client) -> Option<Mirror> {
    if !client.shared.has_state.load(Ordering::Relaxed) {
        return None;
    }
    let (mirror, mut driver) = client.mirror(client.keys()).ok()?;
    let run = async move { driver.run_retrying_async(BACKOFF, tokio::time::sleep).await };
    client.shared.runtime.spawn(run);
    Some(mirror)
}
