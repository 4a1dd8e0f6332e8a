//! A source whose keys begin with the columns that name a row's owner.

mod copy;
pub(crate) mod derivation;
mod follower;
mod keys;
pub(crate) mod raw_row;

use std::pin::pin;
use std::thread;

use kvwatch::receives::block_until;
use kvwatch::source::{Source, SourceMirror};

use self::derivation::Derivation;
use self::follower::{Attached, Follower};
use self::keys::Keys;
use crate::error::{Cause, RekeyError};

/// Derives a source in which some columns come before the primary key: `todos/42` becomes `todos/7,42`.
///
/// [A prefix](crate::RowKey::prefix) then selects the rows of one user, and a watcher of it never gets another value:
///
/// - Every key is computed from the value that it carries. A previous value is the last one of the same key.
/// - A row that changes its owner is a delete for one and a put for the other, in one transaction.
/// - A transaction has only its net effect on each row, because nobody has committed the steps in between.
/// - The hub has the revisions of the original source, a new epoch at each start, and no log to replay.
/// - A lag of the original source becomes a lag that heals, unless a table goes
///   [missing](kvwatch::mirror::View::missing) or comes back.
/// - Resets and the status are passed on. So is the age, once the derived source has caught up with the original.
///
/// Values stay the same, and so do the keys of other tables.
///
/// ```
/// # use kvwatch::{Builder, Change, mirror::{Snapshot, SnapshotRequest}, source::{Sink, Update}};
/// use kvwatch_rows::{Rekey, RowKey, table};
///
/// # let empty = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let mut sink = Sink::new(Builder::new().spawn()?.0).reader(empty);
/// # let database = sink.source();
/// let (todos, driver) = database.mirror(table("todos"))?;
/// std::thread::spawn(|| driver.run());
/// let by_user = Rekey::new().table("todos", ["user_id"]).spawn(todos)?;
///
/// let mut mine = by_user.hub().watch(RowKey::new("todos").column(7).prefix())?;
/// // INSERT INTO todos(id, user_id) VALUES (42, 7)
/// # sink.apply(Update::Transactions(vec![(1, vec![Change::put("todos/42", r#"{"id":42,"user_id":7}"#)])]))?;
/// assert_eq!(mine.recv()?.key(), "todos/7,42");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "nothing is derived until `spawn` is called"]
pub struct Rekey {
    keys: Keys,
}

impl Rekey {
    /// Starts without any table.
    pub fn new() -> Self {
        Self::default()
    }

    /// Puts these columns before the primary key of a table. Spell the table as its keys do.
    pub fn table(mut self, name: &str, columns: impl IntoIterator<Item: Into<String>>) -> Self {
        self.keys
            .insert(name, columns.into_iter().map(Into::into).collect());
        self
    }

    /// Blocks until the mirror has a state, and starts the threads of the derived source. The mirror's driver must run.
    ///
    /// The derived source follows the mirrored keys until it is [closed](Source::close), or the original source ends.
    /// It ends with a [`RekeyError`] when a row lacks a column. Each read of its state visits every row of the
    /// original, so let all users share one mirror.
    ///
    /// # Errors
    /// If the mirror has only a part of a table, a row lacks a column, the source has ended, or no thread starts.
    pub fn spawn(self, mirror: SourceMirror) -> Result<Source, RekeyError> {
        spawn(self.keys, mirror)
    }
}

/// Like [`Rekey::spawn`], for any derivation.
pub fn spawn(derivation: impl Derivation, mirror: SourceMirror) -> Result<Source, RekeyError> {
    let attached = {
        let mut attached = pin!(Attached::after(&mirror, None));
        block_until(None, |cx| attached.as_mut().poll(cx))
    };
    let attached = attached.transpose()?.flatten().ok_or(Cause::Ended)?;
    let (follower, source) = Follower::new(derivation, mirror, &attached)?;
    let thread = thread::Builder::new().name("kvwatch-rekey".to_owned());
    let spawned = thread.spawn(|| follower.run(attached));
    spawned.map_err(Cause::engine)?;
    Ok(source)
}
