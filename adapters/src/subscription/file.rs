//! Positions in files.

use std::fmt::{self, Write as _};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use super::Positions;
use crate::Bookmark;

/// Keeps each position in its own small text file. Storing a position replaces the file atomically and
/// syncs it, so a crash leaves either the old position or the new one. A second file holds the acknowledged part of
/// a transaction.
///
/// Storing a position, as [`Subscription::ack`](crate::Subscription::ack) does, blocks the thread for two syncs: of the
/// file and of its directory. In a task, acknowledge where blocking is allowed, such as in tokio's `spawn_blocking`.
///
/// Names may contain any characters, and are case-sensitive on every system. A name that is too long
/// for a file name fails with the system's error. Names of up to 80 bytes always fit.
///
/// ```
/// # use kvwatch::{Bookmark, subscription::{FilePositions, Positions}};
/// # let folder = std::env::temp_dir().join(format!("kvwatch-file-{}", std::process::id()));
/// let mut positions = FilePositions::open(&folder)?;
/// positions.store("mailer", "5eed-42".parse()?)?;
/// assert_eq!(positions.load("mailer")?, Some(Bookmark { epoch: 0x5eed, revision: 42 }));
/// # std::fs::remove_dir_all(&folder)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct FilePositions {
    folder: PathBuf,
}

impl FilePositions {
    /// Keeps positions in this directory, which is created if it is missing.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn open(folder: impl Into<PathBuf>) -> io::Result<Self> {
        let folder = folder.into();
        fs::create_dir_all(&folder).map_err(|error| name_path(&folder, error.kind(), error))?;
        Ok(Self { folder })
    }

    /// The file of a name. All but the plainest characters are escaped, and capital letters too:
    /// some systems take them for small ones. The prefix is for names such as `con`, which Windows
    /// keeps for its devices.
    fn path(&self, name: &str) -> PathBuf {
        let mut file = String::from("position-");
        for byte in name.bytes() {
            if matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_') {
                file.push(char::from(byte));
            } else {
                write!(file, "%{byte:02x}").expect("a string takes everything");
            }
        }
        self.folder.join(file)
    }

    /// The file of the acknowledged part. Its extension is as long as that of a new file, so it fits whenever the
    /// position does.
    fn partial_path(&self, name: &str) -> PathBuf {
        self.path(name).with_extension("ack")
    }

    fn write(&self, path: &Path, line: impl fmt::Display) -> io::Result<()> {
        let written = replace(path, line).and_then(|()| sync_folder(&self.folder));
        written.map_err(|error| name_path(path, error.kind(), error))
    }
}

/// An error that names the path that it is about.
fn name_path(path: &Path, kind: ErrorKind, error: impl fmt::Display) -> io::Error {
    io::Error::new(kind, format!("{}: {error}", path.display()))
}

impl Positions for FilePositions {
    type Error = io::Error;

    fn load(&mut self, name: &str) -> io::Result<Option<Bookmark>> {
        let path = self.path(name);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(name_path(&path, error.kind(), error)),
        };
        let position = text.trim_end().parse();
        let position = position.map_err(|error| name_path(&path, ErrorKind::InvalidData, error))?;
        Ok(Some(position))
    }

    fn store(&mut self, name: &str, position: Bookmark) -> io::Result<()> {
        // Remove the part first. A crash in between then repeats events, whereas an old part beside a rewound position
        // would skip some.
        let partial = self.partial_path(name);
        if let Err(error) = fs::remove_file(&partial)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(name_path(&partial, error.kind(), error));
        }
        self.write(&self.path(name), position)
    }

    fn store_partial(&mut self, name: &str, partial: &str) -> io::Result<()> {
        self.write(&self.partial_path(name), partial)
    }

    fn load_partial(&mut self, name: &str) -> io::Result<Option<String>> {
        let path = self.partial_path(name);
        match fs::read(&path) {
            // A damaged part only repeats its transaction.
            Ok(line) => Ok(Some(String::from_utf8_lossy(&line).trim_end().to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(name_path(&path, error.kind(), error)),
        }
    }
}

/// Replaces a file at once.
fn replace(path: &Path, line: impl fmt::Display) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    writeln!(file, "{line}")?;
    file.sync_all()?;
    fs::rename(&new, path)
}

/// Waits until the renamed file is on disk.
fn sync_folder(folder: &Path) -> io::Result<()> {
    // Elsewhere a folder cannot be opened, and a rename needs no such call.
    if cfg!(unix) {
        File::open(folder)?.sync_all()?;
    }
    Ok(())
}
