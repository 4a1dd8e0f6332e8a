//! A mirror with a thread of its own, because the readers of SQLite block.

use std::any::Any;
use std::thread;

use kvwatch::mirror::{Mirror, MirrorCloser, MirrorDriver, MirrorError, SnapshotReader};
use kvwatch::{Backoff, Hub, Selector, WatchError};
use tokio::sync::oneshot;

use crate::database::is_locked;
use crate::error::Error;
use crate::terminal::say;

/// What to do if the first read fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The command has just started, and the user waits for a message. Only a lock is waited for.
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
                && let Err(error) = first_step(&mut driver)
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

/// Reads the state, and waits while a SQLite file is locked. Each of its reads waits for the lock by itself.
fn first_step<R>(driver: &mut MirrorDriver<R>) -> Result<(), MirrorError<R::Error>>
where
    R: SnapshotReader<Error: std::error::Error> + 'static,
{
    let mut has_said = false;
    loop {
        match driver.step() {
            Err(MirrorError::Read(error))
                if (&error as &dyn Any).downcast_ref().is_some_and(is_locked) =>
            {
                if !std::mem::replace(&mut has_said, true) {
                    say(format_args!("waiting, because {error}"));
                }
            }
            step => return step.map(drop),
        }
    }
}

impl Drop for Mirrored {
    fn drop(&mut self) {
        self.closer.close();
    }
}
