//! A mirror with a thread of its own, because the readers of SQLite block.

use std::thread;

use kvwatch::mirror::{Mirror, MirrorCloser, SnapshotReader};
use kvwatch::{Backoff, Hub, Selector, WatchError};
use tokio::sync::oneshot;

use crate::error::Error;

/// What to do if the first read fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The command has just started, and the user waits for a message.
    Never,
    /// The source has worked before.
    Always,
}

/// A mirror that has a state, unless its hub has ended. Dropping it ends its thread.
pub(crate) struct Mirrored {
    pub(crate) mirror: Mirror,
    closer: MirrorCloser,
    /// Gets the error of the first read, or is closed at the end of the thread.
    end: oneshot::Receiver<String>,
}

impl Mirrored {
    /// Fails with [`Error::Unavailable`] if the hub has ended, so that the caller can open the source again.
    pub(super) async fn load<R>(
        hub: &Hub,
        keys: Selector,
        reader: R,
        retry: Retry,
    ) -> Result<Self, Error>
    where
        R: SnapshotReader<Error: std::error::Error + Send> + Send + 'static,
    {
        let unreadable = |reason| format!("cannot read the keys: {reason}");
        let watched = Mirror::watch(hub, keys, reader);
        let (mirror, mut driver) = watched.map_err(|error| match error {
            WatchError::Closed(_) => Error::Unavailable(unreadable(error.to_string())),
            _ => unreadable(error.to_string()).into(),
        })?;
        let (closer, (report, end)) = (driver.closer(), oneshot::channel());
        let follow = move || {
            if retry == Retry::Never
                && let Err(error) = driver.step()
            {
                return drop(report.send(error.to_string()));
            }
            // The watchers of the hub learn the reason too.
            let _ended = driver.run_retrying(Backoff::default());
        };
        let spawned = thread::Builder::new()
            .name("mirror".to_owned())
            .spawn(follow);
        spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        let mut mirrored = Self {
            mirror,
            closer,
            end,
        };
        if mirrored.mirror.wait_for_async(0).await.is_err()
            && let Ok(error) = (&mut mirrored.end).await
        {
            return Err(unreadable(error).into());
        }
        Ok(mirrored)
    }

    /// Waits until the hub has ended.
    pub(crate) async fn ended(&mut self) {
        if !self.end.is_terminated() {
            let _closed = (&mut self.end).await;
        }
    }
}

impl Drop for Mirrored {
    fn drop(&mut self) {
        self.closer.close();
    }
}
