use kvwatch::Hub;
use std::{error::Error, time::Duration};
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Waits until `try_lock` returns `true`.
async fn lock<Attempt: Future<Output = Result<bool>>>(
    hub: &Hub,
    key: &str,
    mut try_lock: impl FnMut() -> Attempt,
) -> Result<()> {
    // Take the bookmark before the attempt, so that a release right after the attempt ends the wait.
    let mut seen = hub.bookmark();
    while !try_lock().await? {
        // After a timeout, try again too: this node may be cut off from its cluster.
        let timer = sleep(Duration::from_secs(30));
        seen = hub.wait_for_change_async(key, seen, timer).await?.bookmark;
    }
    Ok(())
}
