//! Receives from a watcher until its end, on a thread or in a task.

use kvwatch::{Event, Lagged, RecvError, Revision, Selector, Watcher};

use crate::AnyError;

/// What a watcher received.
#[derive(Debug)]
pub(crate) struct Followed {
    pub(crate) selector: Selector,
    pub(crate) start: Revision,
    pub(crate) events: Vec<Event>,
    pub(crate) lags: Vec<Lagged>,
}

impl Followed {
    fn new(watcher: &Watcher) -> Self {
        Self {
            selector: watcher.selector().clone(),
            start: watcher.start_revision(),
            events: Vec::new(),
            lags: Vec::new(),
        }
    }

    fn push(&mut self, item: Result<Event, RecvError>) -> Result<(), RecvError> {
        match item {
            Ok(event) => self.events.push(event),
            // A watcher reports every loss. Another program would read the store again here.
            Err(RecvError::Lagged(lagged)) => self.lags.push(lagged),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The first and the last event's revision.
    pub(crate) fn span(&self) -> Option<(Revision, Revision)> {
        let (first, last) = (self.events.first()?, self.events.last()?);
        Some((first.revision(), last.revision()))
    }
}

/// Receives on this thread until the store shuts down. Everything published before that arrives.
///
/// # Errors
/// If the watcher ends for any other reason.
pub(crate) fn follow(mut watcher: Watcher) -> Result<Followed, RecvError> {
    let mut followed = Followed::new(&watcher);
    for item in &mut watcher {
        followed.push(item)?;
    }
    Ok(followed)
}

/// [`follow`] in a tokio task.
///
/// # Errors
/// See [`follow`].
pub(crate) fn follow_with_tokio(mut watcher: Watcher) -> Result<Followed, AnyError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut followed = Followed::new(&watcher);
    runtime.block_on(async {
        loop {
            match watcher.recv_async().await {
                Err(RecvError::Closed(reason)) if reason.is_normal() => return Ok(followed),
                item => followed.push(item)?,
            }
        }
    })
}
