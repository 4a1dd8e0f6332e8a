//! Earlier releases with the crates of today: programs that were written for them, and data that they
//! stored or sent. The tests of the `kvwatch` command are in `../command`.

mod backups;
#[path = "../../../databases/postgres/tests/cluster.rs"]
mod cluster;
mod cursor;
mod databases;
mod describe;
mod formats;
mod large_store;
mod positions;
mod programs;
mod raft_log;
mod servers;
mod serving;
mod store;
mod support;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

const FIRST: Release = Release {
    directory: "99e664c",
    binary: env!("CARGO_BIN_EXE_released-99e664c"),
};

const SECOND: Release = Release {
    directory: "1d494a8",
    binary: env!("CARGO_BIN_EXE_released-1d494a8"),
};

const THIRD: Release = Release {
    directory: "6944def",
    binary: env!("CARGO_BIN_EXE_released-6944def"),
};

const FOURTH: Release = Release {
    directory: "a40403bd",
    binary: env!("CARGO_BIN_EXE_released-a40403bd"),
};

const FIFTH: Release = Release {
    directory: "6f0d603b",
    binary: env!("CARGO_BIN_EXE_released-6f0d603b"),
};

const SIXTH: Release = Release {
    directory: "118482cb",
    binary: env!("CARGO_BIN_EXE_released-118482cb"),
};

const SEVENTH: Release = Release {
    directory: "5e8d4c98",
    binary: env!("CARGO_BIN_EXE_released-5e8d4c98"),
};

const EIGHTH: Release = Release {
    directory: "162b1c42",
    binary: env!("CARGO_BIN_EXE_released-162b1c42"),
};

const NINTH: Release = Release {
    directory: "9cf17826",
    binary: env!("CARGO_BIN_EXE_released-9cf17826"),
};

const TENTH: Release = Release {
    directory: "49348804",
    binary: env!("CARGO_BIN_EXE_released-49348804"),
};

/// The frozen programs and data of a release.
struct Release {
    directory: &'static str,
    binary: &'static str,
}

impl Release {
    fn path(&self, name: &str) -> PathBuf {
        let releases = Path::new(env!("CARGO_MANIFEST_DIR"));
        releases.join(self.directory).join(name)
    }

    /// Unpacks the data that the release wrote into a new directory.
    fn data(&self) -> TempDir {
        support::unpack(&self.path("data.tar.gz"))
    }

    /// Reads one file of the data.
    fn sample(&self, name: &str) -> Vec<u8> {
        fs::read(self.data().path().join(name)).unwrap()
    }

    /// What a program printed at the release.
    fn output(&self, name: &str) -> String {
        fs::read_to_string(self.path("output").join(name)).unwrap()
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.binary);
        command.env("PROGRAM", name);
        command
    }

    /// Runs a program that must succeed, and returns what it prints.
    fn run(&self, name: &str, arguments: &[&str]) -> String {
        let done = self.program(name).args(arguments).output().unwrap();
        let out = String::from_utf8(done.stdout).unwrap();
        let error = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{name}: {out}{error}");
        out
    }
}
