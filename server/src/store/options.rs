//! The options of a store.

/// How a [`Store`](crate::Store) is opened. Start from [`StoreOptions::default`] and override fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreOptions {
    /// Events that the watch engine keeps in memory. Older ones are read from the file. Default:
    /// 65,536.
    pub history: usize,
    /// Whether every page of the data file is verified first, which reads all of it. After an
    /// unclean stop this happens in any case. Without it, a file that was damaged since a clean stop
    /// may hide keys, or their newer versions. Default: true.
    pub verify: bool,
    /// Whether to go on without answered writes that are [missing](crate::OpenError::WritesMissing). All
    /// earlier revisions become compacted, and the next ones are above all that were ever used.
    /// Default: false.
    pub accept_loss: bool,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            history: 65_536,
            verify: true,
            accept_loss: false,
        }
    }
}
