//! The fields that the lines of one transaction of a slot share.

use std::time::{Duration, SystemTime};

/// The end of the year 9999, since 1970. No later time has a spelling.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

#[derive(Default)]
pub(super) struct CommitText {
    commit: Option<(u64, SystemTime)>,
    /// The field `id`, up to the ordinal.
    id: String,
    /// The whole field.
    pub(super) time: String,
}

impl CommitText {
    pub(super) fn get(&mut self, commit: u64, time: SystemTime) -> &Self {
        if self.commit.replace((commit, time)) != self.commit {
            // The position is spelled as PostgreSQL does.
            self.id = format!(r#","id":"{:X}/{:X}:"#, commit >> 32, commit as u32);
            let time = humantime::format_rfc3339_micros(time.min(SystemTime::UNIX_EPOCH + LATEST));
            self.time = format!(r#","time":"{time}""#);
        }
        self
    }

    /// The fields that end the line of a change, with `more` in their middle.
    pub(super) fn fields(&self, ordinal: u64, more: &str) -> String {
        [&self.id, &ordinal.to_string(), "\"", more, &self.time].concat()
    }
}
