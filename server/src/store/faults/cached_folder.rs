//! The files of a folder below a cache, and their names.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::cached_file::CachedFile;

/// The files as programs read them.
pub(super) type Content = BTreeMap<String, Vec<u8>>;

/// An access that changes what is on the disk, or in the cache.
#[derive(Clone, Debug)]
pub(super) enum Access {
    Create(String),
    Remove(String),
    Write(String, usize, Vec<u8>),
    SetLength(String, usize),
    Sync(String),
    SyncNames,
    DropCache(String),
    /// The seed decides which pages are lost.
    FailedSync(String, u64),
    FailedSyncNames,
    /// Any other access that failed.
    Failed(String),
}

impl Access {
    pub(super) fn is_sync(&self) -> bool {
        matches!(self, Self::Sync(_) | Self::SyncNames)
    }

    /// The file that it is for. The names of files are the folder's.
    pub(super) fn file(&self) -> &str {
        match self {
            Self::Create(name)
            | Self::Remove(name)
            | Self::Write(name, ..)
            | Self::SetLength(name, _)
            | Self::Sync(name)
            | Self::DropCache(name)
            | Self::FailedSync(name, _)
            | Self::Failed(name) => name,
            Self::SyncNames | Self::FailedSyncNames => "memory",
        }
    }

    /// What it does if it fails.
    pub(super) fn failed(self, seed: u64) -> Self {
        match self {
            Self::Sync(name) => Self::FailedSync(name, seed),
            Self::SyncNames => Self::FailedSyncNames,
            other => Self::Failed(other.file().to_owned()),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct CachedFolder {
    files: BTreeMap<String, CachedFile>,
    /// The names that were created since the last sync.
    unsynced: BTreeSet<String>,
    /// The names that a failed sync has lost.
    lost: BTreeSet<String>,
}

impl CachedFolder {
    pub(super) fn of(content: Content) -> Self {
        let files = content.into_iter();
        Self {
            files: files
                .map(|(name, content)| (name, CachedFile::of(content)))
                .collect(),
            ..Self::default()
        }
    }

    pub(super) fn content(&self) -> Content {
        let files = self.files.iter();
        files
            .map(|(name, file)| (name.clone(), file.content().to_vec()))
            .collect()
    }

    pub(super) fn file(&self, name: &str) -> Option<&CachedFile> {
        self.files.get(name)
    }

    pub(super) fn apply(&mut self, access: &Access) {
        match access {
            Access::Create(name) => {
                self.files.insert(name.clone(), CachedFile::default());
                self.unsynced.insert(name.clone());
            }
            Access::Remove(name) => {
                self.files.remove(name);
                self.unsynced.remove(name);
                self.lost.remove(name);
            }
            Access::SyncNames => self.unsynced.clear(),
            Access::FailedSyncNames => self.lost.append(&mut self.unsynced),
            Access::Failed(_) => {}
            Access::Write(name, offset, data) => self.opened(name).write(*offset, data),
            Access::SetLength(name, length) => self.opened(name).set_length(*length),
            Access::Sync(name) => self.opened(name).sync(),
            Access::DropCache(name) => self.opened(name).drop_cache(),
            Access::FailedSync(name, seed) => {
                self.opened(name).lose(&mut Rng::with_seed(*seed));
            }
        }
    }

    fn opened(&mut self, name: &str) -> &mut CachedFile {
        self.files.get_mut(name).expect("it was opened")
    }

    /// What the disk may hold if the power fails now.
    pub(super) fn after_power_failure(self, rng: &mut Rng) -> Content {
        let Self {
            files,
            unsynced,
            lost,
        } = self;
        let files = files.into_iter();
        let left = files.filter_map(|(name, file)| {
            let is_named = !lost.contains(&name) && (!unsynced.contains(&name) || rng.bool());
            is_named.then(|| (name, file.after_power_failure(rng)))
        });
        left.collect()
    }
}
