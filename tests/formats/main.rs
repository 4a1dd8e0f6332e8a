//! The data that earlier releases stored or sent, read by the crates of today.
//!
//! `samples/` has a directory for each release, whose files never change. The samples of the `kvwatch` command are
//! opened by the tests in `cli/tests/cli`, because cargo builds a program only for the tests of its own package.

mod archive;
mod backups;
mod cursor;
mod databases;
mod describe;
mod encodings;
mod large_store;
mod memory;
mod metrics;
mod positions;
mod raft_log;
mod serving;
mod store;

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

const FIRST: Release = Release("99e664c");
const SECOND: Release = Release("1d494a8");
const THIRD: Release = Release("6944def");
const FOURTH: Release = Release("a40403bd");
const FIFTH: Release = Release("6f0d603b");
const SIXTH: Release = Release("118482cb");

/// The name of a directory in `samples/`.
struct Release(&'static str);

impl Release {
    fn path(&self, name: &str) -> PathBuf {
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("formats/samples");
        samples.join(self.0).join(name)
    }

    /// Unpacks the data that the release wrote into a new directory.
    fn data(&self) -> TempDir {
        archive::unpack(&self.path("data.tar.gz"))
    }

    /// Reads one file of the data.
    fn sample(&self, name: &str) -> Vec<u8> {
        fs::read(self.data().path().join(name)).unwrap()
    }
}
