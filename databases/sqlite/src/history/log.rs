//! The reader that turns rows of the log into changes.
//!
//! A row's *tag* encodes its operation and its [`Shape`]. An *image* is the table's row before or after the change. A *piece*
//! is the part of a long read that runs under one read lock.
//!
//! For example, `UPDATE t SET v = 2 WHERE id = 1` logs a row with the images `(1, 2)` and `(1, 1)`. The reader returns a put
//! of `t/1`, with the old image as its previous value.
//!
//! A revision is delivered whole or not at all. If it is doubtful, too large, or lacks a row, the read returns the revisions
//! before it. The next read starts at that revision, and returns [`Read::Missing`], which watchers get as a lag.

mod shape;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Revision, Selector};
use parking_lot::{Mutex, MutexGuard};
use rusqlite::{Connection, OptionalExtension as _, Row};

pub(crate) use self::shape::Shape;
use crate::capture::choices::Choices;
use crate::capture::retention;
use crate::capture::schema::query;
use crate::capture::state::{self, BEGUN, FINISHED, GAP, log_for};
use crate::capture::triggers::{DELETE, INSERT, KEY_ONLY, MOVE, SHAPE};
use crate::file::{self, Reading};
use crate::history::doubts::{Backlog, DoubtPolicy, DoubtfulRanges};
use crate::history::ends::{Ends, Span};
use crate::history::previous;

/// The values of a row come after its id, its tag and its size.
const START: usize = 3;
/// With a rollback journal, commits wait for readers. A read therefore lets them in after so many rows or bytes.
const PIECE_ROWS: u64 = 4_096;
const PIECE_BYTES: u64 = 4 << 20;
/// A replay of rare keys ends its step after so many rows, so that other watchers get their turn.
const STEP_ROWS: i64 = 16 * 1024;

/// The limits and filters of one read.
pub(crate) struct Limits<'a> {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// Changes of other keys are left out.
    pub(crate) selector: Option<&'a Selector>,
    pub(crate) prev_values: bool,
    pub(crate) policy: DoubtPolicy,
    /// Doubts that no repair has recorded yet.
    pub(crate) pending: Option<&'a DoubtfulRanges>,
}

impl Limits<'_> {
    /// The last row of the doubts that withhold the revision with the rows `first..=last`.
    fn doubt(
        &self,
        recorded: &DoubtfulRanges,
        first: i64,
        last: i64,
        backlog: Backlog,
    ) -> Option<i64> {
        let end =
            |doubts: &DoubtfulRanges| doubts.withheld_until(first, last, self.selector, backlog);
        end(recorded).or_else(|| end(self.pending?))
    }
}

/// The result of one read.
#[derive(Debug)]
pub(crate) enum Read {
    /// Revisions with their changes, and the revision up to which they are complete.
    Changes(Vec<(Revision, Vec<Change>)>, i64),
    /// The log lacks changes of the revisions up to this one, they are in doubt, or the last of them is too large to deliver.
    Missing(i64),
}

/// The lock with which the long reads of a driver take turns, piece by piece.
///
/// SQLite lets a connection join the read lock of its process even while another process waits to commit, so
/// overlapping pieces would never release the file.
pub(crate) type Turns = Arc<Mutex<()>>;

/// A connection that reads the log.
#[derive(Debug)]
pub(crate) struct LogReader {
    pub(crate) connection: Connection,
    pub(crate) ends: Ends,
    turns: Turns,
    /// The schema version for which the fields below are cached. A repair or a rebuild of the log changes them.
    schema: Option<i64>,
    select: String,
    shapes: HashMap<i64, Shape>,
    doubts: DoubtfulRanges,
    /// The most rows and bytes of one revision.
    largest: (u64, u64),
}

impl LogReader {
    pub(crate) fn new(connection: Connection, ends: Ends, turns: Turns) -> Self {
        Self {
            connection,
            ends,
            turns,
            schema: None,
            select: String::new(),
            shapes: HashMap::new(),
            doubts: DoubtfulRanges::default(),
            largest: (0, 0),
        }
    }

    /// Reads the first revisions of a span. The caller has begun a read transaction, in which the log has this floor.
    pub(crate) fn read(
        &mut self,
        span: &Span,
        floor: i64,
        limits: &Limits<'_>,
    ) -> rusqlite::Result<Read> {
        let mut reading = Reading::of(&self.connection);
        let read = self.read_pieces(span, floor, limits, &mut reading);
        reading.check(&self.connection).and(read)
    }

    /// Reads revisions until it reaches a limit, or a revision that it cannot deliver:
    ///
    /// - A doubtful revision may have wrong names. One `Missing` covers the whole doubt, so that a watcher gets one lag.
    /// - A revision with a gap or a deleted row would be incomplete.
    /// - A revision above `largest` would take too much memory.
    ///
    /// If `upto == span.after`, that revision is the first, and the result is `Missing`. Otherwise the earlier revisions
    /// are returned first, so that the lag does not replace them.
    fn read_pieces(
        &mut self,
        span: &Span,
        floor: i64,
        limits: &Limits<'_>,
        reading: &mut Reading,
    ) -> rusqlite::Result<Read> {
        if span.after < floor {
            // The retention has trimmed the first rows. If the floor lies within a revision, the rest of it is missing too.
            return Ok(Read::Missing(self.ends.at_or_after(floor)?));
        }
        self.refresh()?;
        let mut select = self.connection.prepare_cached(&self.select)?;
        let mut rows = select.query([span.after])?;
        let mut decoder = Decoder {
            connection: &self.connection,
            shapes: &mut self.shapes,
            limits,
            changes: Vec::new(),
            changed_keys: None,
        };
        let (mut transactions, mut upto, mut events, mut bytes) = (Vec::new(), span.after, 0, 0);
        let (mut piece_rows, mut piece_bytes, mut turn) = (0, 0, None);
        for &end in &span.ends {
            let doubt = |backlog| limits.doubt(&self.doubts, upto + 1, end, backlog);
            // A revision that only the strictest policy withholds is delivered, but its rows may lack an added column.
            let is_incomplete = end > limits.policy.start && doubt(Backlog::Withheld).is_some();
            decoder.changed_keys = is_incomplete.then(HashSet::new);
            match doubt(limits.policy.for_revision(end)) {
                Some(last) if upto == span.after => return Ok(Read::Missing(last.max(end))),
                Some(_) => return Ok(Read::Changes(transactions, upto)),
                None => {}
            }
            let (max_rows, max_bytes) = self.largest;
            let (fits, mut revision_bytes) = (end.abs_diff(upto) <= max_rows, 0);
            for seq in upto + 1..=end {
                if piece_rows >= PIECE_ROWS || piece_bytes >= PIECE_BYTES {
                    drop(rows);
                    if !let_writers_in(&self.connection, span, reading, &self.turns, &mut turn)? {
                        return Ok(Read::Missing(end));
                    }
                    (rows, piece_rows, piece_bytes) = (select.query([seq - 1])?, 0, 0);
                }
                let is_read = match rows.next()? {
                    Some(row) if fits && row.get::<_, i64>(0)? == seq => {
                        // Rows of format 1 have no size.
                        let size = row.get::<_, Option<i64>>(2)?.map_or(0, i64::unsigned_abs);
                        revision_bytes += size;
                        (piece_rows, piece_bytes) = (piece_rows + 1, piece_bytes + size);
                        revision_bytes <= max_bytes && decoder.decode(seq, row)?
                    }
                    _ => false,
                };
                match is_read {
                    true => {}
                    false if upto == span.after => return Ok(Read::Missing(end)),
                    false => return Ok(Read::Changes(transactions, upto)),
                }
            }
            let changes = previous::reconcile(std::mem::take(&mut decoder.changes));
            events += changes.len();
            bytes += changes.iter().map(size).sum::<usize>();
            if !changes.is_empty() {
                transactions.push((end.unsigned_abs(), changes));
            }
            upto = end;
            let is_long = limits.selector.is_some() && upto - span.after >= STEP_ROWS;
            if events >= limits.events || bytes >= limits.bytes || is_long {
                return Ok(Read::Changes(transactions, upto));
            }
        }
        Ok(Read::Changes(transactions, span.upto))
    }

    /// The tables that have changes after this row.
    pub(crate) fn tables_after(&self, seq: i64) -> rusqlite::Result<Vec<String>> {
        let sql = "SELECT name FROM kvwatch_shapes WHERE id IN (SELECT abs(tag) % ?2 / ?3 FROM kvwatch_log WHERE seq > ?1)";
        query(&self.connection, sql, [seq, KEY_ONLY, SHAPE], |row| {
            row.get(0)
        })
    }

    fn refresh(&mut self) -> rusqlite::Result<()> {
        let schema = Some(state::schema_version(&self.connection)?);
        if self.schema != schema {
            let columns = state::values_of_log(&self.connection)?.join(", ");
            self.select = format!(
                "SELECT seq, tag, size, {columns} FROM kvwatch_log WHERE seq > ?1 ORDER BY seq"
            );
            self.shapes.clear();
            self.doubts = DoubtfulRanges::load(&self.connection)?;
            self.largest = retention::largest_revision(&self.connection)?;
            self.schema = schema;
        }
        Ok(())
    }
}

/// Begins a new read transaction, in the next turn, if the current one blocks writers. Returns `false` if the rows of
/// the span or the choices of columns have changed meanwhile, as after a restore.
fn let_writers_in<'a>(
    log: &Connection,
    span: &Span,
    reading: &mut Reading,
    turns: &'a Mutex<()>,
    turn: &mut Option<MutexGuard<'a, ()>>,
) -> rusqlite::Result<bool> {
    // With a WAL, a reader blocks no writer, so the read keeps its snapshot.
    if file::has_wal(log) {
        return Ok(true);
    }
    let last = span.ends.last().copied().unwrap_or_default();
    let before = (state::mark(log, last)?, Choices::load(log)?);
    reading.check(log)?;
    file::roll_back(log)?;
    match turn {
        Some(turn) => MutexGuard::bump(turn),
        None => *turn = Some(turns.lock()),
    }
    file::begin_read(log)?;
    *reading = Reading::of(log);
    Ok(before == (state::mark(log, last)?, Choices::load(log)?))
}

/// The bytes that a change keeps in memory.
fn size(change: &Change) -> usize {
    let prev = match change.prev_value() {
        PrevValue::Value(value) => value.len(),
        _ => 0,
    };
    change.key().len() + change.value().map_or(0, Bytes::len) + prev
}

/// Collects the changes of one revision.
struct Decoder<'a> {
    connection: &'a Connection,
    shapes: &'a mut HashMap<i64, Shape>,
    limits: &'a Limits<'a>,
    changes: Vec<Change>,
    /// The keys that have changed so far. It is set only for a revision with incomplete rows, from after the driver's start.
    ///
    /// There, the backfill of a new column logs updates whose two images are equal. They would crowd out real changes, so
    /// the decoder drops them. The lag at the repair covers them.
    changed_keys: Option<HashSet<Bytes>>,
}

impl Decoder<'_> {
    /// Adds the changes of a row. `false` for a gap, and if the shape or the values of the row were removed.
    fn decode(&mut self, seq: i64, row: &Row<'_>) -> rusqlite::Result<bool> {
        let decoded = match row.get::<_, i64>(1)? {
            // A row that is still `BEGUN` has announced a change that never reached its triggers, so it counts as a gap.
            GAP | BEGUN => return Ok(false),
            FINISHED => return Ok(true),
            tag @ 1.. => self.decode_values(seq, tag, row),
            // A negative tag means that the values did not fit into the log, and are in a `kvwatch_wide_N` table.
            negated => {
                let (id, width): (i64, u16) = (row.get(START)?, row.get(START + 1)?);
                // If somebody has emptied the wide table, another change may have the id now.
                let (table, mark) = (log_for(width.into()), state::mark(self.connection, seq)?);
                let sql = format!("SELECT * FROM {table} WHERE id = ?1 AND mark = ?2");
                let mut wide = self.connection.prepare_cached(&sql)?;
                wide.query_row((id, mark), |row| self.decode_values(seq, -negated, row))
            }
        };
        // A query without a row means that the shape or the wide row was removed, so the change is missing.
        Ok(decoded.optional()?.is_some())
    }

    fn decode_values(&mut self, seq: i64, tag: i64, row: &Row<'_>) -> rusqlite::Result<()> {
        // A tag is the shape's id times `SHAPE`, plus the operation, and perhaps plus `KEY_ONLY`.
        let (id, operation, limits) = (tag % KEY_ONLY / SHAPE, tag % SHAPE, self.limits);
        let shape = match self.shapes.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Shape::load(self.connection, id)?),
        };
        let matches = |key: &Bytes| limits.selector.is_none_or(|selector| selector.matches(key));
        let read = |start| shape.logged(row, start, seq);
        let read_old = |start| match limits.prev_values {
            true => read(start).map(PrevValue::Value),
            false => Ok(PrevValue::Unavailable),
        };
        let (key, old) = (shape.read_key(row, START)?, START + shape.width());
        let old_key = match operation {
            INSERT | DELETE => None,
            _ => Some(shape.read_key(row, old)?),
        };
        let is_same = old_key.as_ref() == Some(&key);
        if let Some(changed) = &mut self.changed_keys {
            // Drop an update with equal images, unless its key has already changed in this revision. In that case,
            // the update may undo what an application's trigger has written.
            if is_same && !changed.contains(&key) && read(START)? == read(old)? {
                return Ok(());
            }
            changed.insert(key.clone());
        }
        // Format 1 logs a change of the key as one `MOVE`. Later formats log a deletion without values, and then the update.
        // That deletion is taken back here, and replaced by one with the old values.
        let is_old = |it: &mut Change| it.value().is_none() && Some(it.key()) == old_key.as_ref();
        let has_moved = !is_same && (operation == MOVE || self.changes.pop_if(is_old).is_some());
        if let Some(old_key) = old_key.filter(|it| has_moved && matches(it)) {
            let delete = Change::delete(old_key).with_prev_value(read_old(old)?);
            self.changes.push(delete);
        }
        if matches(&key) {
            self.changes.push(match operation {
                DELETE if tag >= KEY_ONLY => Change::delete(key),
                DELETE => Change::delete(key).with_prev_value(read_old(START)?),
                _ if is_same => Change::put(key, read(START)?).with_prev_value(read_old(old)?),
                _ => Change::put(key, read(START)?),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::mpsc;

    use rusqlite::backup::Backup;
    use tempfile::TempDir;

    use super::*;
    use crate::Watched;
    use crate::history::ends::Begun;

    const FILL: &str = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT 10000) \
                        INSERT INTO t SELECT n FROM n";

    /// A database whose first revision has 10,000 rows of `t`, and then one of `users`.
    struct Backlog {
        path: PathBuf,
        turns: Turns,
        _directory: TempDir,
    }

    impl Backlog {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let backlog = Self {
                path: directory.path().join("app.db"),
                turns: Turns::default(),
                _directory: directory,
            };
            let schema = "CREATE TABLE t(id INTEGER PRIMARY KEY); CREATE TABLE users(id INTEGER PRIMARY KEY, pw)";
            backlog.connect().execute_batch(schema).unwrap();
            let watched = Watched::open(&backlog.path).unwrap().table("t").unwrap();
            drop(watched.table("users").unwrap().spawn().unwrap());
            let fill = format!("{FILL}; INSERT INTO users VALUES(1, 'hush')");
            backlog.connect().execute_batch(&fill).unwrap();
            backlog
        }

        fn connect(&self) -> Connection {
            Connection::open(&self.path).unwrap()
        }

        /// Reads the first revision, and calls `between` after each piece but the last.
        fn read(&self, between: impl FnMut() + Send + 'static) -> Read {
            let ends = Ends::open(&self.path).unwrap();
            let mut log =
                LogReader::new(file::connect(&self.path).unwrap(), ends, self.turns.clone());
            let Begun::At(position, _) = log.ends.begin(&log.connection, 1).unwrap() else {
                panic!("the log is intact")
            };
            let span = log.ends.span(1, 10_001).unwrap();
            let limits = Limits {
                events: 1,
                bytes: 1,
                selector: None,
                prev_values: false,
                policy: super::DoubtPolicy::WITHHOLD_ALL,
                pending: None,
            };
            _ = log.connection.rollback_hook(Some(between));
            let read = log.read(&span, position.floor, &limits);
            _ = log.connection.rollback_hook(None::<fn()>);
            read.unwrap()
        }
    }

    fn copy(from: &Connection, to: &mut Connection) {
        Backup::new(from, to).unwrap().step(-1).unwrap();
    }

    #[test]
    fn a_long_read_lets_writers_commit() {
        let backlog = Backlog::new();
        let (writer, (committed, commits)) = (backlog.connect(), mpsc::channel());
        let commit = move || _ = committed.send(writer.execute("INSERT INTO t VALUES(NULL)", []));
        let read = backlog.read(commit);
        assert!(matches!(read, Read::Changes(all, 10_001) if all[0].1.len() == 10_001));
        assert_eq!(Vec::from_iter(commits.try_iter()), [Ok(1), Ok(1)]);
    }

    #[test]
    fn later_pieces_keep_other_long_reads_waiting() {
        let backlog = Backlog::new();
        let (turns, (ended, pieces)) = (backlog.turns.clone(), mpsc::channel());
        backlog.read(move || _ = ended.send(turns.is_locked()));
        assert_eq!(Vec::from_iter(pieces.try_iter()), [false, true]);
        assert!(!backlog.turns.is_locked());
    }

    #[test]
    fn a_restore_between_pieces_reveals_no_column() {
        let backlog = Backlog::new();
        let (mut writer, mut backup) = (backlog.connect(), Connection::open_in_memory().unwrap());
        copy(&writer, &mut backup);
        let chosen = Watched::open(&backlog.path).unwrap();
        drop(chosen.table_columns("users", &[]).unwrap().spawn().unwrap());
        if let Read::Changes(all, _) = backlog.read(move || copy(&backup, &mut writer)) {
            assert_eq!(all[0].1[10_000].value().unwrap(), r#"{"id":1}"#);
        }
    }

    #[test]
    fn a_restore_between_pieces_mixes_no_logs() {
        let (backlog, other) = (Backlog::new(), Backlog::new());
        let (mut writer, backup) = (backlog.connect(), other.connect());
        // After a limit was lowered, writers remove the rows below the floor bit by bit.
        let trim = "DELETE FROM t WHERE id < 9; UPDATE kvwatch_state SET value = 10005 WHERE name = 'floor'";
        backup.execute_batch(trim).unwrap();
        let read = backlog.read(move || copy(&backup, &mut writer));
        assert!(matches!(read, Read::Missing(10_001)));
    }
}
