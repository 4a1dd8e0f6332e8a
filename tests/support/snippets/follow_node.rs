use kvwatch::{Bookmark, Hub, RecvError, Selector, WatchOptions, Watcher};
use kvwatch::mirror::{Snapshot, View};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Keeps a copy current on one node, until that node stops. `read` reads the node's store. `save` stores the
/// rows and their bookmark atomically, and `saved` is the last such pair, from any node.
fn follow(
    hub: &Hub,
    read: impl Fn() -> Result<Snapshot, Error>,
    saved: Option<(View, Bookmark)>,
    mut save: impl FnMut(&View, Bookmark) -> Result<(), Error>,
) -> Result<(), Error> {
    let load = |watcher: &mut Watcher| -> Result<View, Error> {
        let rows = read()?.into_view();
        watcher.skip_to(rows.revision());
        Ok(rows)
    };
    let resume = |bookmark| hub.watch_with(Selector::all(), WatchOptions::new().after(bookmark));
    let (mut rows, mut watcher) = match saved.map(|(rows, bookmark)| (rows, resume(bookmark))) {
        Some((rows, Ok(watcher))) => (rows, watcher),
        // There is no copy yet, or this node lacks the events after it.
        _ => {
            let mut watcher = hub.watch(Selector::all())?;
            (load(&mut watcher)?, watcher)
        }
    };
    loop {
        save(&rows, watcher.bookmark())?;
        // A batch has whole transactions, so the saved rows are a state of the store.
        match watcher.recv_batch() {
            Ok(batch) => batch.iter().for_each(|event| rows.apply(event)),
            Err(RecvError::Lagged(lag)) if lag.heals => {} // The next batch has the difference.
            Err(RecvError::Lagged(_)) => rows = load(&mut watcher)?,
            Err(RecvError::Closed(reason)) if reason.is_normal() => return Ok(()),
            Err(failure) => return Err(failure.into()),
        }
    }
}
