//! The pitfalls of fjall that the example avoids.

use std::thread;

use fjall::PersistMode;
use kvwatch::Change;
use kvwatch::subscription::Positions;
use kvwatch_log::Options;

use crate::{open, put};

#[test]
fn invalid_keys_are_refused_and_writes_continue() {
    for length in [0, 65_536] {
        let invalid = vec![Change::put("a", ""), Change::put(vec![b'k'; length], "")];
        let directory = tempfile::tempdir().unwrap();
        let (database, _hub) = open(&directory, Options::new());
        assert!(database.write(&invalid).is_err());
        let (name, position) = ("n".repeat(65_536), "5eed-0".parse().unwrap());
        assert!(database.0.positions().store(&name, position).is_err());
        assert_eq!(put(&database, "b", ""), 1);
        let longest = Change::put(vec![b'k'; 65_535], "");
        assert_eq!(database.write(&[longest]).unwrap(), 2);

        let directory = tempfile::tempdir().unwrap();
        let (machine, _hub) = open(&directory, Options::new().replicated(1));
        assert!(machine.apply(&[(1, invalid)]).is_err());
        assert_eq!(machine.apply(&[(1, vec![])]).unwrap(), 1);
    }
}

/// A flush or a compaction that ends during a commit makes the commit's first rows visible to new snapshots.
#[test]
fn read_sees_whole_commits_during_a_compaction() {
    const ROWS: usize = 30_000;
    let directory = tempfile::tempdir().unwrap();
    let (database, _hub) = open(&directory, Options::new());
    let fjall = database.0.database();
    let data = fjall.data.inner();
    put(&database, "first", "");
    data.rotate_memtable_and_wait().unwrap();
    let changes = Vec::from_iter((0..ROWS).map(|row| Change::put(format!("{row:05}"), "")));
    thread::scope(|scope| {
        let writer = scope.spawn(|| database.commit(&changes, PersistMode::Buffer).unwrap());
        // The length counts the rows of the running commit.
        while data.approximate_len() < 2 && !writer.is_finished() {
            thread::yield_now();
        }
        data.major_compact().unwrap();
        let (revision, rows) = fjall.read_all().unwrap();
        assert_eq!((revision, rows.len()), (2, ROWS + 1));
    });
}
