use kvwatch::{Bookmark, Hub, Revision, Selector};
use std::{error::Error, time::Duration};
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Returns the bookmark for the client's next request, and the rows if they may have changed.
async fn long_poll<Rows, Read: Future<Output = Result<Rows>>>(
    hub: &Hub,
    keys: Selector,
    seen: Option<Bookmark>,
    read: impl FnOnce(Revision) -> Read,
) -> Result<(Bookmark, Option<Rows>)> {
    let bookmark = if let Some(seen) = seen {
        let timer = sleep(Duration::from_secs(30));
        let waited = hub.wait_for_change_async(keys, seen, timer).await?;
        if !waited.changed {
            return Ok((waited.bookmark, None));
        }
        waited.bookmark
    } else {
        hub.bookmark()
    };
    // Read after you have the bookmark, so that the rows contain every change up to it.
    Ok((bookmark, Some(read(bookmark.revision).await?)))
}
