//! The start of an engine: in a new epoch, or in the one that other processes use.

use kvwatch::{Bookmark, BuildError, Builder, Hub, Lineage, LineageError, MAX_REVISION, Publisher};

use crate::database::{LogDatabase, Rows, RowsMut};
use crate::error::OpenError;
use crate::lineage::{bookmarks, close, closed};
use crate::positions;
use crate::rows::{self, Last};
use crate::source::Slot;

/// Builds or spawns an engine. `T` is its dispatcher, if the caller runs that.
pub(crate) type Launch<T> = fn(Builder) -> Result<(Publisher, Hub, T), BuildError>;

/// An engine that has not started yet.
pub(crate) struct Engine<T> {
    pub(crate) builder: Builder,
    pub(crate) launch: Launch<T>,
}

impl<T> Engine<T> {
    fn epoch(mut self, epoch: u64) -> Self {
        self.builder = self.builder.epoch(epoch);
        self
    }
}

/// An engine, and the end of the log at its start.
pub(crate) struct Started<T> {
    pub(crate) publisher: Publisher,
    pub(crate) hub: Hub,
    pub(crate) dispatcher: T,
    pub(crate) last: Last,
}

/// Starts the engine. A shared one joins the newest epoch of the log if it can, unless the database was restored.
pub(crate) fn start<D: LogDatabase, T>(
    slot: &Slot<D>,
    engine: Engine<T>,
    is_shared: bool,
    is_restored: bool,
) -> Result<Started<T>, OpenError<D::Error>> {
    let database = slot.get().expect("it was just put there");
    let joins = is_shared && !is_restored;
    let read = || {
        database
            .read(|log| State::read(log))
            .map_err(OpenError::Database)?
    };
    if joins {
        let state = read()?;
        if state.is_open {
            return state.join(engine);
        }
    }
    let mut engine = Some(engine);
    let started = database.write(|log| {
        let state = State::read(log)?;
        let engine = engine.take().expect("a write runs once");
        // Another process may have begun an epoch since the read.
        if joins && state.is_open {
            return state.join(engine);
        }
        let started = state.begin(engine, log)?;
        if !is_shared {
            // A crash may undo commits that its consumers have read.
            let (epoch, revision) = (started.hub.epoch(), MAX_REVISION);
            close(log, Bookmark { epoch, revision }).map_err(OpenError::Database)?;
        }
        Ok(started)
    });
    match (started, engine) {
        // A follower cannot write. The next writer begins an epoch, which resets it.
        (Err(refused), Some(engine)) if joins => {
            let state = read()?;
            let newest = state.epochs.last().ok_or(OpenError::Database(refused))?;
            if newest.revision == MAX_REVISION {
                return state.join(engine);
            }
            // A running writer may use the undone revisions again. Only another epoch can refuse their bookmarks.
            slot.shared_epoch.get_or_init(|| newest.epoch);
            state.launch(engine)
        }
        (started, _) => started.map_err(OpenError::Database)?,
    }
}

/// Starts the engine of a replicated store, in the epoch of its cluster.
pub(crate) fn start_in<D: LogDatabase, T>(
    slot: &Slot<D>,
    engine: Engine<T>,
    epoch: u64,
) -> Result<Started<T>, OpenError<D::Error>> {
    let database = slot.get().expect("it was just put there");
    let state = database.read(|log| State::read(log));
    let state = state.map_err(OpenError::Database)??;
    if state.epochs.last().is_some_and(|it| it.epoch == epoch) {
        return state.join(engine);
    }
    let started = database.write(|log| {
        let mut state = State::read(log)?;
        state.rewind_to(epoch, log).map_err(OpenError::Database)?;
        state.begin(engine.epoch(epoch), log)
    });
    started.map_err(OpenError::Database)?
}

/// The last valid bookmark of each epoch that an engine knows.
pub(crate) fn of(hub: &Hub) -> Vec<Bookmark> {
    hub.lineage().iter().collect()
}

/// The end of a log, and its lineage.
struct State {
    last: Last,
    /// The last valid bookmark of each epoch, oldest first.
    epochs: Vec<Bookmark>,
    /// Whether there is an epoch that a process may join.
    is_open: bool,
}

impl State {
    fn read<E>(log: &dyn Rows<Error = E>) -> Result<Self, OpenError<E>> {
        let last = rows::last(log)?;
        let epochs = bookmarks(log, rows::LINEAGE).map_err(OpenError::Database)?;
        let mut epochs = epochs.ok_or(OpenError::Lineage(LineageError))?;
        let mut is_open = false;
        if let Some(newest) = epochs.last_mut() {
            match closed(log, newest.epoch).map_err(OpenError::Database)? {
                Some(closed) => newest.revision = newest.revision.min(closed.revision),
                None => is_open = true,
            }
        }
        Ok(Self {
            last,
            epochs,
            is_open,
        })
    }

    /// Forgets this epoch and all later ones, so that it can begin again, unless a later one has committed.
    ///
    /// A tool that opens the log without the cluster's ID begins an epoch too. While that has no commits, each
    /// revision still means the same as in the cluster's.
    /// The positions that were stored under it therefore move to `epoch`. After any commit, even of entry 0, a revision
    /// could mean different entries on different nodes.
    fn rewind_to<E>(&mut self, epoch: u64, log: &mut dyn RowsMut<Error = E>) -> Result<(), E> {
        let Some(index) = self.epochs.iter().position(|end| end.epoch == epoch) else {
            return Ok(());
        };
        if self.has_commit_after(index, log)? {
            // The engine refuses the epoch, but does not know the remedy.
            tracing::error!(
                epoch,
                "the change log has commits under a later ID: pass that to Options::replicated, or rebuild this \
                 node from a snapshot"
            );
            return Ok(());
        }
        // A wrong ID may be that of another Raft group, whose bookmarks must not stay valid here.
        let forgotten = self.epochs.split_off(index);
        self.move_positions(&forgotten[1..], epoch, log)
    }

    /// Whether an epoch after the one at `index` has committed.
    fn has_commit_after<E>(&self, index: usize, log: &dyn Rows<Error = E>) -> Result<bool, E> {
        if self.last.revision > 0 {
            return Ok(self.epochs[index].revision < self.last.revision);
        }
        // Entry 0 leaves the revision as it is.
        let lineage = bookmarks(log, rows::APPLIED_ZERO)?.unwrap_or_default();
        let writer = lineage.last().map(|end| end.epoch);
        let mut later = self.epochs[index + 1..].iter();
        Ok(later.any(|end| Some(end.epoch) == writer))
    }

    /// Moves the valid positions of forgotten epochs to this one.
    fn move_positions<E>(
        &self,
        forgotten: &[Bookmark],
        epoch: u64,
        log: &mut dyn RowsMut<Error = E>,
    ) -> Result<(), E> {
        if forgotten.is_empty() {
            return Ok(());
        }
        positions::renew(log, |position| {
            let end = forgotten.iter().find(|end| end.epoch == position.epoch)?;
            let is_valid = position.revision <= end.revision.min(self.last.revision);
            is_valid.then_some(Bookmark { epoch, ..position })
        })
    }

    fn launch<E, T>(&self, engine: Engine<T>) -> Result<Started<T>, OpenError<E>> {
        let lineage = Lineage::from_iter(self.epochs.iter().copied());
        let builder = engine.builder.last_commit(self.last.revision);
        let launched = (engine.launch)(builder.continues(lineage));
        let (publisher, hub, dispatcher) = launched.map_err(OpenError::Engine)?;
        Ok(Started {
            publisher,
            hub,
            dispatcher,
            last: self.last,
        })
    }

    fn join<E, T>(mut self, engine: Engine<T>) -> Result<Started<T>, OpenError<E>> {
        let newest = self.epochs.pop().ok_or(OpenError::Lineage(LineageError))?;
        self.launch(engine.epoch(newest.epoch))
    }

    fn begin<E, T>(
        self,
        engine: Engine<T>,
        log: &mut dyn RowsMut<Error = E>,
    ) -> Result<Started<T>, OpenError<E>> {
        let started = self.launch(engine)?;
        let lineage = started.hub.lineage();
        let put = log.put(rows::LINEAGE, lineage.to_string().as_bytes());
        put.map_err(OpenError::Database)?;

        // A full lineage forgets its oldest epochs.
        let remembered = lineage.iter().len() - 1;
        let forgotten = &self.epochs[..self.epochs.len() - remembered];
        let moved = self.move_positions(forgotten, started.hub.epoch(), log);
        moved.map_err(OpenError::Database)?;
        Ok(started)
    }
}
