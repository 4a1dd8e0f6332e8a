//! Programs that show kvwatch at work, and their shared parts: a small watched [`store`] and
//! the [`Folder`] that holds a store.

pub mod config_reload;
pub mod lock_wait;
#[cfg(feature = "raft")]
pub mod raft_cluster;
pub mod service_discovery;
pub mod store;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Any error. These programs print it and exit.
pub type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Prints an error to standard error with the program's name, and returns the exit code.
pub fn exit(program: &str, result: Result<(), impl Display>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{program}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Where a program keeps its store: the directory that the user named, or a temporary one.
#[derive(Debug)]
pub enum Folder {
    /// Kept after the program ends.
    Named(PathBuf),
    /// Removed on drop.
    Temporary(tempfile::TempDir),
}

impl Folder {
    /// Creates the directory if it is missing.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn open(named: Option<&Path>) -> std::io::Result<Self> {
        match named {
            Some(path) => {
                std::fs::create_dir_all(path)?;
                Ok(Self::Named(path.to_owned()))
            }
            None => tempfile::tempdir().map(Self::Temporary),
        }
    }

    /// The path of a file in the directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        match self {
            Self::Named(path) => path.join(name),
            Self::Temporary(folder) => folder.path().join(name),
        }
    }
}
