//! The source that the page "Write a source" builds.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use fastrand::Rng;
use kvwatch::Change;
use kvwatch::source::Source;
use tempfile::TempDir;

use super::{Followed, Outage};
use crate::files;
use crate::store::{State, apply};

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../examples/source.rs"]
mod example;

pub(crate) struct File {
    directory: TempDir,
    state: State,
    backup: State,
}

impl File {
    fn path(&self) -> PathBuf {
        self.directory.path().join("settings")
    }

    fn store(&self, text: &str) {
        let next = self.path().with_extension("next");
        fs::write(&next, text).unwrap();
        fs::rename(next, self.path()).unwrap();
    }

    /// Starts another follower, which has an epoch of its own.
    pub(crate) fn source(&self) -> Source {
        example::follow(self.path()).unwrap()
    }
}

impl Followed for File {
    const OUTAGES: &[Outage] = &[Outage::FailingReads, Outage::NoDescriptors];
    const IS_REMOTE: bool = false;

    fn follow(_: Rng) -> (Self, Source) {
        let file = Self {
            directory: files::directory(),
            state: State::new(),
            backup: State::new(),
        };
        file.store("");
        let source = file.source();
        (file, source)
    }

    fn write(&mut self, changes: &[Change]) {
        for change in changes {
            apply(&mut self.state, change);
        }
        let mut text = String::new();
        for (key, value) in &self.state {
            writeln!(text, "{}={}", key.escape_ascii(), value.escape_ascii()).unwrap();
        }
        self.store(&text);
    }

    fn begin(&mut self, outage: Outage) {
        if outage == Outage::FailingReads {
            self.store("half a li");
        }
    }

    fn end(&mut self, _: Outage) {
        self.write(&[]);
    }

    fn save(&mut self) {
        self.backup = self.state.clone();
    }

    fn replace(&mut self) {
        self.state = self.backup.clone();
        self.write(&[]);
    }
}

#[test]
fn page_shows_the_judged_code() {
    let page = include_str!("../../../docs/library/writing-a-source.md");
    let code = include_str!("../../../examples/source.rs");
    assert!(page.contains(code.split_once("\n\n").unwrap().1));
}
