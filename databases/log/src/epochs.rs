//! The start of an engine: in a new epoch, or in the one that other processes use.

use kvwatch::{Bookmark, Builder, Hub, Lineage, LineageError, Publisher};

use crate::database::{LogDatabase, Rows, RowsMut};
use crate::error::OpenError;
use crate::positions;
use crate::rows::{self, Last};
use crate::source::Slot;

/// An engine, and the end of the log at its start.
type Started = (Publisher, Hub, Last);

/// Starts the engine. If it `joins`, it takes the newest epoch of the log, and begins one only if there is none.
pub(crate) fn start<D: LogDatabase>(
    slot: &Slot<D>,
    engine: Builder,
    joins: bool,
) -> Result<Started, OpenError<D::Error>> {
    let database = slot.get().expect("it was just put there");
    if joins {
        // A follower cannot write.
        let read = database.read(|log| State::read(log));
        let state = read.map_err(OpenError::Database)??;
        if !state.epochs.is_empty() {
            return state.join(engine);
        }
    }
    let started = database.write(|log| {
        let state = State::read(log)?;
        // Another process may have begun the first epoch since the read.
        if joins && !state.epochs.is_empty() {
            return state.join(engine);
        }
        state.begin(engine, log)
    });
    started.map_err(OpenError::Database)?
}

/// The end of a log, and its lineage.
struct State {
    last: Last,
    /// The last valid bookmark of each epoch, oldest first.
    epochs: Vec<Bookmark>,
}

impl State {
    fn read<E>(log: &dyn Rows<Error = E>) -> Result<Self, OpenError<E>> {
        let last = rows::last(log)?;
        let stored = log.get(rows::LINEAGE).map_err(OpenError::Database)?;
        let text = String::from_utf8(stored.unwrap_or_default()).ok();
        let epochs = text.as_deref().and_then(parse);
        let epochs = epochs.ok_or(OpenError::Lineage(LineageError))?;
        Ok(Self { last, epochs })
    }

    fn spawn<E>(&self, engine: Builder) -> Result<Started, OpenError<E>> {
        let epochs = Vec::from_iter(self.epochs.iter().map(Bookmark::to_string));
        let lineage: Lineage = epochs.join(" ").parse().map_err(OpenError::Lineage)?;
        let engine = engine.start_revision(self.last.0).continues(lineage);
        let (publisher, hub) = engine.spawn().map_err(OpenError::Engine)?;
        Ok((publisher, hub, self.last))
    }

    fn join<E>(mut self, engine: Builder) -> Result<Started, OpenError<E>> {
        let newest = self.epochs.pop().ok_or(OpenError::Lineage(LineageError))?;
        self.spawn(engine.epoch(newest.epoch))
    }

    fn begin<E>(
        self,
        engine: Builder,
        log: &mut dyn RowsMut<Error = E>,
    ) -> Result<Started, OpenError<E>> {
        let (publisher, hub, last) = self.spawn(engine)?;
        let lineage = hub.lineage().to_string();
        let put = log.put(rows::LINEAGE, lineage.as_bytes());
        put.map_err(OpenError::Database)?;

        // A full lineage forgets its oldest epochs. Their positions move to the new one.
        let remembered = lineage.split(' ').count() - 1;
        let forgotten = &self.epochs[..self.epochs.len() - remembered];
        if !forgotten.is_empty() {
            let renewed = positions::renew(log, |position| {
                let kept = forgotten.iter().find(|it| it.epoch == position.epoch)?;
                let (epoch, revision) = (hub.epoch(), position.revision);
                (revision <= kept.revision.min(last.0)).then_some(Bookmark { epoch, revision })
            });
            renewed.map_err(OpenError::Database)?;
        }
        Ok((publisher, hub, last))
    }
}

fn parse(lineage: &str) -> Option<Vec<Bookmark>> {
    let epochs = lineage.split_ascii_whitespace();
    epochs.map(|epoch| epoch.parse().ok()).collect()
}
