//! Why a store cannot be opened.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use rustix::io::Errno;

use super::disk::is_full;
use super::format;
use super::tables::io_error;
use crate::error::AnyError;

/// Why a [`Store`](crate::Store) cannot be opened. Another attempt finds the same.
#[derive(Debug)]
#[non_exhaustive]
pub enum OpenError {
    /// The data file is not what was once written.
    Damaged {
        /// The file.
        file: PathBuf,
        /// What was found, and where.
        reason: AnyError,
    },
    /// Writes are missing that were answered: the journal, or the data file, was damaged or
    /// replaced by an older one.
    WritesMissing {
        /// The journal.
        journal: PathBuf,
        /// The position in bytes up to which it is whole.
        position: u64,
        /// The number of the last commit that was written, if the journal still says it.
        written: Option<u64>,
        /// The number of the last commit that is whole.
        last: u64,
        /// The revision of that commit.
        revision: Revision,
    },
    /// The folder or a file in it cannot be used: another server has it, it belongs to another
    /// store, or the system refuses it.
    Unusable {
        /// The folder or the file.
        path: PathBuf,
        /// The reason.
        reason: AnyError,
    },
    /// A file is in a format that this release does not read. The store is as it was.
    UnknownFormat {
        /// The file.
        file: PathBuf,
        /// The number of the format. `None` if the file has none and is not in format 1 either.
        format: Option<u64>,
    },
}

impl OpenError {
    /// Whether a file could not be written because the disk is full.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Unusable { reason, .. } if io_error(reason).is_some_and(is_full))
    }

    /// The error of an access to `path`.
    pub(crate) fn of(path: &Path, error: impl Into<AnyError>) -> Self {
        let path = path.to_owned();
        match error.into().downcast::<StoreError>().map(|error| *error) {
            Ok(StoreError::Damaged(reason)) => Self::Damaged { file: path, reason },
            Ok(StoreError::Failed(reason)) | Err(reason) => Self::Unusable { path, reason },
            Ok(other) => Self::Unusable {
                path,
                reason: other.into(),
            },
        }
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged { file, reason } => {
                let file = file.display();
                write!(
                    f,
                    "{file} is damaged: {reason}. Restore the folder from a backup"
                )
            }
            Self::WritesMissing {
                journal,
                position,
                written,
                last,
                revision,
            } => {
                let journal = journal.display();
                match written {
                    Some(written) => write!(
                        f,
                        "{journal} is whole up to byte {position}, which is commit {last}, but \
                         commit {written} was written"
                    )?,
                    None => write!(f, "{journal} is missing, or damaged from the start")?,
                }
                write!(
                    f,
                    ": answered writes after revision {revision} are lost. Restore the folder from a \
                     backup, or start once with --accept-loss to go on without them"
                )
            }
            Self::UnknownFormat { file, format } => {
                let (file, known) = (file.display(), format::NUMBER);
                match format {
                    Some(number) => write!(
                        f,
                        "{file} has format {number}, and this release reads formats up to {known}. Start the \
                         release that wrote it, or a later one"
                    ),
                    None => write!(
                        f,
                        "{file} has no format number, and is not in format 1 either. It may be damaged \
                         from the start: restore the folder from a backup. Or a version from before \
                         the first release wrote it: only that version can read it"
                    ),
                }
            }
            Self::Unusable { path, reason } => {
                write!(f, "{} cannot be used: {reason}", path.display())?;
                let system = io_error(reason).and_then(io::Error::raw_os_error);
                if system == Some(Errno::IO.raw_os_error()) {
                    // ext4 may refuse to read pages that it could not write.
                    write!(
                        f,
                        ". If the disk works again, unmount its file system and mount it anew"
                    )?;
                }
                Ok(())
            }
        }
    }
}

impl Error for OpenError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Damaged { reason, .. } | Self::Unusable { reason, .. } => reason.source(),
            Self::WritesMissing { .. } | Self::UnknownFormat { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::failed;

    #[test]
    fn unreadable_files_need_a_new_mount() {
        let message = |error| OpenError::of(Path::new("file"), error).to_string();
        let of = |errno: Errno| io::Error::from(errno);
        let unreadable = failed(redb::Error::Io(of(Errno::IO)));
        assert!(message(AnyError::from(unreadable)).ends_with("mount it anew"));
        assert!(message(AnyError::from(of(Errno::IO))).ends_with("mount it anew"));
        assert!(!message(AnyError::from(of(Errno::ACCESS))).contains("mount"));
    }
}
