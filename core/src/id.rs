//! Watcher IDs.

use std::fmt;

/// Identifies a watcher within its engine. IDs are never reused.
///
/// ```
/// # use kvwatch_core::Builder;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let watcher = hub.watch("a")?;
/// assert_eq!(hub.watchers()[0].id, watcher.id());
/// println!("watcher {}", u64::from(watcher.id()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub(crate) u64);

impl From<WatcherId> for u64 {
    /// The number of the watcher, counted from 0 in the order of registration.
    fn from(id: WatcherId) -> Self {
        id.0
    }
}

impl fmt::Display for WatcherId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
