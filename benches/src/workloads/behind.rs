//! Watchers that catch up from the history: after an overflow, and after a resume.

use super::scale::{Scale, abbreviate};
use crate::group::Group;
use crate::jobs::{Behind, Job, Resume};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

const KEYS: [usize; 3] = [1, 1000, 10_000];
/// The default history holds this many.
const EVENTS: usize = 60_000;

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let group = |keys| {
        let job = Job::Behind(Behind {
            keys,
            events: scale.of(EVENTS),
        });
        let name = format!("a watcher of {} keys that is behind", abbreviate(keys));
        let row = RowSpec::new(name, Unit::Events, OURS).limit(5.0);
        Group::new("behind", &job, &[OURS]).row(row)
    };
    let resumes = [
        resume(scale, 1, "60,000 single publishes"),
        resume(scale, 256, "60,000 events in batches of 256"),
    ];
    KEYS.map(group).into_iter().chain(resumes).collect()
}

fn resume(scale: Scale, chunk: usize, history: &str) -> Group {
    let job = Job::Resume(Resume {
        events: scale.of(EVENTS),
        chunk,
    });
    let row = |which| {
        let name = format!("{which} resume of one key over {history}");
        RowSpec::new(name, Unit::Microseconds, OURS)
    };
    Group::new("behind", &job, &[OURS])
        .row(row("the first"))
        .row(row("a later").reading(1))
}
