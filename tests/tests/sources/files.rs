//! Directories for databases, and the files that a killed process leaves in them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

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
            Some(content) => fs::write(path, content).unwrap(),
            None => fs::create_dir(path).unwrap(),
        }
    }
    image
}

/// Reads every file below a directory. Directories have no content.
fn read_into(files: &mut BTreeMap<PathBuf, Option<Vec<u8>>>, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            read_into(files, &path)?;
            files.insert(path, None);
        } else {
            files.insert(path.clone(), Some(fs::read(path)?));
        }
    }
    Ok(())
}
