//! The evidence that a start reads from real files. The unit tests of the decision cover its combinations.

use super::*;

/// A followed database with one revision for each row.
struct Followed {
    database: Database,
    writer: Connection,
    watcher: Watcher,
    driver: Option<Driver>,
}

impl Followed {
    fn new() -> Self {
        let database = Database::new(SCHEMA);
        let (hub, driver) = database.watch(&["t"]);
        Self {
            writer: database.connect(),
            watcher: hub.watch(table("t")).unwrap(),
            driver: Some(driver),
            database,
        }
    }

    fn receive(&mut self, id: i64) -> Bookmark {
        insert(&self.writer, id..=id);
        self.watcher
            .recv_timeout(HANG)
            .unwrap()
            .transaction_bookmark()
    }

    fn back_up(&self) -> Connection {
        let mut backup = Connection::open_in_memory().unwrap();
        copy(&self.writer, &mut backup);
        backup
    }

    fn side(&self) -> Connection {
        Connection::open(self.database.path.with_extension("db-kvwatch-ends")).unwrap()
    }

    /// Restarts the follower, and returns the first key after the bookmark.
    fn resume(&mut self, bookmark: Bookmark) -> Result<String, WatchError> {
        self.driver = None;
        let (hub, _driver) = self.database.watch(&[]);
        let mut watcher = hub.watch_with(table("t"), WatchOptions::new().after(bookmark))?;
        Ok(watcher.recv_timeout(HANG).unwrap().key().to_string())
    }
}

#[test]
fn bookmarks_survive_a_start_that_never_commits() {
    let mut followed = Followed::new();
    followed.receive(1);
    let bookmark = followed.receive(2);
    followed.driver = None;
    insert(&followed.writer, 3..=3);
    let trim = "DELETE FROM kvwatch_log WHERE seq < 2";
    followed.writer.execute_batch(trim).unwrap();
    let before = followed.back_up();
    assert_eq!(followed.resume(bookmark).unwrap(), "t/3");
    // Only the side file has seen that start.
    copy(&before, &mut followed.writer);
    assert_eq!(followed.resume(bookmark).unwrap(), "t/3");
}

#[test]
fn only_positions_resume_in_a_less_trimmed_backup() {
    let mut followed = Followed::new();
    let [older, stored, newer] = [1, 2, 3].map(|id| followed.receive(id));
    SqlitePositions::store_in(&followed.writer, "a", stored).unwrap();
    let backup = followed.back_up();
    let trim = "DELETE FROM kvwatch_log WHERE seq < 3";
    followed.writer.execute_batch(trim).unwrap();
    followed.receive(4);
    followed.driver = None;
    copy(&backup, &mut followed.writer);
    let refused = [older, newer].map(|it| followed.resume(it).unwrap_err());
    assert!(matches!(refused[0], WatchError::Compacted { .. }));
    assert!(matches!(refused[1], WatchError::RolledBack { .. }));
    assert_eq!(followed.resume(stored).unwrap(), "t/3");
}

#[test]
fn replays_no_merged_revisions_from_the_beginning() {
    let mut followed = Followed::new();
    let beginning = followed.watcher.bookmark();
    followed.receive(1);
    followed.receive(2);
    let backup = followed.back_up();
    let trim = "DELETE FROM kvwatch_log WHERE seq < 2";
    followed.writer.execute_batch(trim).unwrap();
    followed.receive(3);
    followed.driver = None;
    copy(&backup, &mut followed.writer);
    let refused = followed.resume(beginning);
    assert!(matches!(refused, Err(WatchError::Compacted { .. })));
}

#[test]
fn ends_without_a_lineage_vouch_for_nothing() {
    let mut followed = Followed::new();
    let [bookmark, _] = [1, 2].map(|id| followed.receive(id));
    followed.driver = None;
    // A reader leaves such a file if it finds the side file deleted.
    let forget = "DELETE FROM kvwatch_state";
    followed.side().execute_batch(forget).unwrap();
    let refused = followed.resume(bookmark);
    assert!(matches!(refused, Err(WatchError::RolledBack { .. })));
}

#[test]
fn obeys_the_doubts_of_earlier_releases_once() {
    for (row, resumes) in [("survived", true), ("unconfirmed", false)] {
        let mut followed = Followed::new();
        let [first, second, _] = [1, 2, 3].map(|id| followed.receive(id));
        followed.driver = None;
        let doubt = format!("INSERT INTO kvwatch_state VALUES('{row}', 1)");
        followed.side().execute_batch(&doubt).unwrap();
        assert!(followed.resume(second).is_err(), "{row}");
        assert_eq!(followed.resume(first).is_ok(), resumes, "{row}");
        let later = followed.database.watch(&[]).0.bookmark();
        insert(&followed.writer, 4..=4);
        assert_eq!(followed.resume(later).unwrap(), "t/4", "{row}");
    }
}
