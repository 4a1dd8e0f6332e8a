//! The archives in `samples/`. The tests of the command include this file too.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// Unpacks the data of a release into a new directory.
pub(crate) fn unpack(archive: &Path) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive);
    tar.args(["--strip-components=1", "-C"])
        .arg(directory.path());
    assert!(tar.status().unwrap().success());
    directory
}
