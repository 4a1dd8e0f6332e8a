//! The file of a snapshot, and the signs that it is not all there.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

use super::contents::Contents;
use super::wal;
use crate::bolt::Source;
use crate::error::AnyError;
use crate::progress::Progress;
use crate::store::export::HASH;

/// The length of a file is a multiple of this, apart from its hash.
const SECTOR: u64 = 512;

/// The first bytes of a file that gzip wrote. A snapshot begins with zeros.
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// An open snapshot whose hash is right, if it has one.
pub(super) struct Input<'i> {
    path: &'i Path,
    file: File,
    /// Without the hash.
    pub(super) length: u64,
    pub(super) has_hash: bool,
    /// `--skip-hash-check`
    is_trusted: bool,
    progress: &'i Progress,
}

impl<'i> Input<'i> {
    /// Opens a snapshot. Reports every read to `progress`.
    ///
    /// # Errors
    /// If it is no file. Unless it `is_trusted`, also if its length or its hash is wrong.
    pub(super) fn open(
        path: &'i Path,
        is_trusted: bool,
        progress: &'i Progress,
    ) -> Result<Self, AnyError> {
        let found = fs::metadata(path)?;
        if found.is_dir() {
            return Err("it is not a regular file".into());
        }
        if !found.is_file() {
            let remedy = "it is not a regular file: save the snapshot to a file first";
            return Err(io::Error::other(remedy).into());
        }
        let (file, mut magic) = (File::open(path)?, [0; 2]);
        if Source::read_at(&file, 0, &mut magic).is_ok() && magic == GZIP {
            return Err(io::Error::other("it is compressed: unpack it with gunzip first").into());
        }
        let (length, has_hash) = match found.len() % SECTOR {
            rest if rest == HASH as u64 => (found.len() - rest, true),
            rest if rest == 0 || is_trusted => (found.len(), false),
            _ => {
                let length = found.len();
                let wrong = format!(
                    "no snapshot has a length of {length} bytes: it is truncated, or has extra bytes"
                );
                return Err(wrong.into());
            }
        };
        let input = Self {
            path,
            file,
            length,
            has_hash,
            is_trusted,
            progress,
        };
        if has_hash && !is_trusted {
            input.check_hash()?;
        }
        Ok(input)
    }

    fn check_hash(&self) -> Result<(), AnyError> {
        self.progress.begin("checking the hash", Some(self.length));
        let (mut file, mut sum) = (&self.file, Sha256::new());
        let mut part = vec![0; 1 << 20];
        let mut left = self.length;
        while left > 0 {
            let next = left.min(part.len() as u64) as usize;
            file.read_exact(&mut part[..next])?;
            sum.update(&part[..next]);
            left -= next as u64;
            self.progress.advance(next as u64);
        }
        let mut hash = [0; HASH];
        file.read_exact(&mut hash)?;
        if sum.finalize()[..] != hash {
            return Err("its hash is wrong, so it was damaged after it was written".into());
        }
        Ok(())
    }

    /// Returns the buckets, and a warning if the file may be incomplete.
    ///
    /// # Errors
    /// If the file is damaged. Unless it is trusted, also if it is known to be incomplete.
    pub(super) fn contents(&self) -> Result<(Contents<'_>, Option<String>), AnyError> {
        let contents = Contents::open(self, self.length)?;
        if self.has_hash {
            return Ok((contents, None));
        }
        if !self.is_trusted && contents.has_foreign_tail()? {
            return Err("it has extra bytes after its hash".into());
        }
        let warning = match wal::writes_after(self.path, &contents)? {
            0 => "the snapshot has no hash, so damage within its values would not be noticed. If it is \
                  member/snap/db of an etcd that was killed or still runs, the last writes are only in \
                  that etcd's WAL, and are missing here"
                .to_owned(),
            writes if self.is_trusted => {
                format!("up to {writes} writes are only in etcd's WAL, and are missing here")
            }
            writes => {
                let behind = format!(
                    "up to {writes} writes are only in etcd's WAL (member/wal). Start that etcd and run \
                     `etcdctl snapshot save`, or restore with --skip-hash-check to go on without them"
                );
                return Err(io::Error::other(behind).into());
            }
        };
        Ok((contents, Some(warning)))
    }
}

impl Source for Input<'_> {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.progress.advance(bytes.len() as u64);
        Source::read_at(&self.file, offset, bytes)
    }
}

/// Why a snapshot cannot be read, and what to do. An [`io::Error`] is no damage, so another copy would not help.
pub(super) fn unreadable(snapshot: &Path, error: &(dyn std::error::Error + 'static)) -> String {
    let remedy = match error.downcast_ref::<io::Error>() {
        Some(_) => "",
        None => {
            ". Copy it again, or take another one: a file that `etcdctl snapshot save` wrote, or \
             member/snap/db from the directory of an etcd that was shut down gracefully"
        }
    };
    format!("{} cannot be read: {error}{remedy}", snapshot.display())
}
