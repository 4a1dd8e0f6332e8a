//! A file below a page cache.
//!
//! Linux marks pages as clean when they could not be written. From then on programs read what was
//! never stored, and later syncs succeed.

use std::collections::BTreeSet;

use fastrand::Rng;

/// A disk writes a sector whole or not at all.
const SECTOR: usize = 512;

/// The unit of the cache.
const PAGE: usize = 4096;

/// A file as programs read it, and as the disk has it.
#[derive(Clone, Debug, Default)]
pub(super) struct CachedFile {
    cached: Vec<u8>,
    stored: Vec<u8>,
    /// The changes since the last sync, in order.
    unsynced: Vec<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    /// The position of the first page, and the content of all pages that a write has changed.
    Pages(usize, Vec<u8>),
    Length(usize),
}

impl CachedFile {
    pub(super) fn of(content: Vec<u8>) -> Self {
        Self {
            cached: content.clone(),
            stored: content,
            unsynced: Vec::new(),
        }
    }

    /// What programs read.
    pub(super) fn content(&self) -> &[u8] {
        &self.cached
    }

    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        write(&mut self.cached, offset, data);
        let start = offset / PAGE * PAGE;
        let end = (offset + data.len()).next_multiple_of(PAGE);
        let content = &self.cached[start..self.cached.len().min(end)];
        self.unsynced.push(Change::Pages(start, content.to_vec()));
    }

    pub(super) fn set_length(&mut self, length: usize) {
        self.cached.resize(length, 0);
        self.unsynced.push(Change::Length(length));
    }

    pub(super) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::Pages(start, content) => write(&mut self.stored, start, &content),
                Change::Length(length) => self.stored.resize(length, 0),
            }
        }
    }

    /// A sync that fails: all pages are clean, and some or all of them are not stored.
    pub(super) fn lose(&mut self, rng: &mut Rng) {
        let all = rng.bool();
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Change::Pages(start, content) => {
                    for (page, content) in content.chunks(PAGE).enumerate() {
                        if !all && rng.bool() {
                            write(&mut self.stored, start + page * PAGE, content);
                        }
                    }
                }
                // File systems keep lengths in a journal of their own.
                Change::Length(_) => self.unsynced.push(change),
            }
        }
    }

    /// Drops the clean pages of the cache, so that they are read from the disk.
    pub(super) fn drop_cache(&mut self) {
        let dirty = self.unsynced.iter().flat_map(|change| match change {
            Change::Pages(start, content) => (*start..start + content.len()).step_by(PAGE),
            Change::Length(_) => (0..0).step_by(PAGE),
        });
        let dirty: BTreeSet<usize> = dirty.collect();
        let length = self.cached.len();
        for page in (0..length).step_by(PAGE) {
            if !dirty.contains(&page) {
                let end = length.min(page + PAGE);
                let stored = self.stored.get(page..).unwrap_or_default();
                let stored = &stored[..stored.len().min(end - page)];
                self.cached[page..end].fill(0);
                self.cached[page..page + stored.len()].copy_from_slice(stored);
            }
        }
    }

    /// What the disk may hold if the power fails now. Of the changes since the last sync, each sector
    /// may be there.
    pub(super) fn after_power_failure(mut self, rng: &mut Rng) -> Vec<u8> {
        for change in self.unsynced {
            match change {
                Change::Pages(start, content) => {
                    for (sector, data) in content.chunks(SECTOR).enumerate() {
                        if rng.bool() {
                            write(&mut self.stored, start + sector * SECTOR, data);
                        }
                    }
                }
                Change::Length(length) if rng.bool() => self.stored.resize(length, 0),
                Change::Length(_) => {}
            }
        }
        self.stored
    }
}

fn write(file: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    if file.len() < end {
        file.resize(end, 0);
    }
    file[offset..end].copy_from_slice(data);
}
