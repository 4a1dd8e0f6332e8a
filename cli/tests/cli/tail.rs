//! A consumer of the JSON lines of `tail`.

use serde_json::Value;

use crate::json::{Known, keep_known, parse};
use crate::support::Running;

pub(crate) struct Tail {
    pub(crate) running: Running,
    pub(crate) known: Known,
}

impl Tail {
    /// Waits for the next line of a known type. A `reason` is a message for people, and becomes `*`.
    #[track_caller]
    pub(crate) fn line(&mut self) -> Value {
        loop {
            let line = parse(&self.running.prints(""));
            let kind = line["type"].as_str().expect("a type").to_owned();
            if let Some(mut line) = keep_known(self.known, &kind, line) {
                if line["reason"].is_string() {
                    line["reason"] = "*".into();
                }
                return line;
            }
        }
    }

    /// Compares the next lines with those of `expected`.
    #[track_caller]
    pub(crate) fn prints(&mut self, expected: &str) {
        for line in expected.trim().lines() {
            assert_eq!(self.line(), parse(line));
        }
    }
}
