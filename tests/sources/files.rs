//! Directories for databases, and the files that a killed process leaves in them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

const BLOCK: usize = 1 << 16;

/// The length of a file, and its blocks that are not all zeros: databases allocate large files ahead.
#[derive(PartialEq)]
struct Content {
    length: u64,
    blocks: Vec<(u64, Vec<u8>)>,
}

impl Content {
    fn read(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let (mut length, mut blocks) = (0, Vec::new());
        let (mut block, zeros) = (vec![0; BLOCK], vec![0; BLOCK]);
        loop {
            let size = file.read(&mut block)?;
            if size == 0 {
                return Ok(Self { length, blocks });
            }
            if block[..size] != zeros[..size] {
                blocks.push((length, block[..size].to_vec()));
            }
            length += size as u64;
        }
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = File::create(path)?;
        for (offset, block) in &self.blocks {
            file.seek(SeekFrom::Start(*offset))?;
            file.write_all(block)?;
        }
        file.set_len(self.length)
    }
}

/// A directory in memory, if the system has one.
pub(crate) fn directory() -> TempDir {
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    directory.unwrap()
}

/// Copies a directory as it is at one moment, while threads may write to it.
pub(crate) fn crash_image(original: &Path) -> TempDir {
    let read = || {
        let mut files = BTreeMap::new();
        // A file may be removed meanwhile.
        read_into(&mut files, original).ok().map(|()| files)
    };
    let files = loop {
        if let Some(files) = read().filter(|files| read().as_ref() == Some(files)) {
            break files;
        }
    };
    let image = directory();
    for (path, content) in files {
        let path = image.path().join(path.strip_prefix(original).unwrap());
        match content {
            Some(content) => content.write(&path).unwrap(),
            None => fs::create_dir(path).unwrap(),
        }
    }
    image
}

/// Reads every file below a directory. Directories have no content.
fn read_into(files: &mut BTreeMap<PathBuf, Option<Content>>, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            read_into(files, &path)?;
            files.insert(path, None);
        } else {
            files.insert(path.clone(), Some(Content::read(&path)?));
        }
    }
    Ok(())
}
