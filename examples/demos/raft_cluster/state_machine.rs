//! The state machine of a node: an ordered map that publishes what it applies.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot as MirrorSnapshot, SnapshotRequest};
use kvwatch::{Builder, Change, Hub, PrevValue, Publisher, Revision};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{
    Entry, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use parking_lot::{Mutex, RwLock};

use crate::AnyError;

openraft::declare_raft_types!(
    /// An entry of the log is a list of changes. A snapshot is the whole state.
    pub TypeConfig:
        D = Vec<Change>,
        R = (),
        Node = (),
        SnapshotData = State,
);

/// What a node knows after the last entry that it has applied.
#[derive(Clone, Debug, Default)]
pub struct State {
    last_applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, ()>,
    /// The keys and their values.
    pub data: BTreeMap<Bytes, Bytes>,
}

impl State {
    /// The index of the last entry applied. Index 0 is the membership that the cluster started with,
    /// and revision 0 is "before anything": the state is empty at both.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.last_applied.map_or(0, |id| id.index)
    }

    /// Applies one entry. Returns its changes, with the values that they replaced.
    fn apply(&mut self, entry: Entry<TypeConfig>) -> Vec<Change> {
        self.last_applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Vec::new()
            }
            EntryPayload::Normal(changes) => {
                let changes = changes.into_iter();
                changes.filter_map(|change| self.change(change)).collect()
            }
        }
    }

    /// Returns `None` for a delete of a missing key. As in etcd, that is no event.
    fn change(&mut self, change: Change) -> Option<Change> {
        let old = match change.value() {
            Some(value) => self.data.insert(change.key().clone(), value.clone()),
            None => Some(self.data.remove(change.key())?),
        };
        Some(change.with_prev_value(old.map_or(PrevValue::Absent, PrevValue::Value)))
    }

    /// The changes that turn this state into `new`.
    #[must_use]
    pub fn changes_to(&self, new: &Self) -> Vec<Change> {
        let gone = self.data.keys().filter(|key| !new.data.contains_key(*key));
        let put = new.data.iter();
        let put = put.filter(|(key, value)| self.data.get(*key) != Some(*value));
        let changes = gone
            .map(|key| Change::delete(key.clone()))
            .chain(put.map(|(key, value)| Change::put(key.clone(), value.clone())));
        let changes = changes.map(|change| {
            let old = self.data.get(change.key()).cloned();
            change.with_prev_value(old.map_or(PrevValue::Absent, PrevValue::Value))
        });
        changes.collect()
    }
}

/// The last snapshot of a node. It outlives the node, as a file does. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SnapshotFile(Arc<Mutex<Option<State>>>);

impl SnapshotFile {
    /// Keeps this state, unless the file has a newer one.
    fn write(&self, state: State) {
        let mut kept = self.0.lock();
        if kept.as_ref().map(|kept| kept.last_applied) < Some(state.last_applied) {
            *kept = Some(state);
        }
    }

    fn read(&self) -> Option<State> {
        self.0.lock().clone()
    }

    /// The last entry that the saved snapshot contains.
    pub(super) fn last_applied(&self) -> Option<LogId<u64>> {
        self.0.lock().as_ref()?.last_applied
    }
}

/// The part of a node's state that others may read while entries are applied.
#[derive(Clone, Debug)]
pub struct Store {
    state: Arc<RwLock<State>>,
    installed: Arc<Mutex<Vec<RangeInclusive<Revision>>>>,
}

impl Store {
    /// A copy of the state.
    #[must_use]
    pub fn state(&self) -> State {
        self.state.read().clone()
    }

    /// The revisions that snapshots from the leader replaced, since the node started.
    #[must_use]
    pub fn installed(&self) -> Vec<RangeInclusive<Revision>> {
        self.installed.lock().clone()
    }

    /// Reads the store for a mirror.
    ///
    /// # Errors
    /// Never: the type is the one that a mirror needs.
    pub fn read(&self, _: SnapshotRequest) -> Result<MirrorSnapshot, AnyError> {
        let state = self.state();
        let mut snapshot = MirrorSnapshot::at(state.revision());
        snapshot.extend(state.data);
        Ok(snapshot)
    }
}

/// What openraft calls. It owns the publisher, so that the order of events is the order of the log.
#[derive(Debug)]
pub struct StateMachine {
    store: Store,
    file: SnapshotFile,
    publisher: Publisher,
}

impl StateMachine {
    /// Starts from the last snapshot. openraft then applies the committed entries after it.
    ///
    /// # Errors
    /// If the dispatcher's thread cannot be started.
    pub fn open(file: SnapshotFile, builder: Builder) -> Result<(Self, Store, Hub), AnyError> {
        let state = file.read().unwrap_or_default();
        let (publisher, hub) = builder.last_commit(state.revision()).spawn()?;
        let store = Store {
            state: Arc::new(RwLock::new(state)),
            installed: Arc::default(),
        };
        let machine = Self {
            store: store.clone(),
            file,
            publisher,
        };
        Ok((machine, store, hub))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, ()>), StorageError<u64>> {
        let state = self.store.state.read();
        Ok((state.last_applied, state.membership.clone()))
    }

    /// Makes the entries readable, and then publishes them: one entry is one transaction, and its
    /// index is the revision. Entries without changes count too, so that progress reaches them.
    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
    {
        // Reserve first. A shutdown could cancel an await between the commit and its publish.
        let permit = self.publisher.reserve_async().await.map_err(stopped)?;
        let applied: Vec<(Revision, Vec<Change>)> = {
            let mut state = self.store.state.write();
            let entries = entries.into_iter();
            let apply = |entry: Entry<_>| (entry.log_id.index, state.apply(entry));
            entries.map(apply).collect()
        };
        let answers = vec![(); applied.len()];
        // Entry 0 is before anything that can be watched.
        let published = applied.into_iter().filter(|(index, _)| *index > 0);
        permit.publish_transactions(published).map_err(stopped)?;
        Ok(answers)
    }

    /// Replaces the state, and tells watchers and mirrors of the difference.
    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, ()>,
        new: Box<State>,
    ) -> Result<(), StorageError<u64>> {
        let permit = self.publisher.reserve_async().await.map_err(stopped)?;
        self.file.write(State::clone(&new));
        let revision = new.revision();
        let (changes, old) = {
            let mut state = self.store.state.write();
            let changes = state.changes_to(&new);
            (changes, std::mem::replace(&mut *state, *new))
        };
        self.store
            .installed
            .lock()
            .push(old.revision() + 1..=revision);
        permit.resync(revision, changes).map_err(stopped)?;
        Ok(())
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<State>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<TypeConfig>>, StorageError<u64>> {
        Ok(self.file.read().map(snapshot))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            state: self.store.state(),
            file: self.file.clone(),
        }
    }
}

/// A node whose watch engine has stopped stops too.
fn stopped(error: impl ToString) -> StorageError<u64> {
    StorageIOError::write_state_machine(openraft::AnyError::error(error)).into()
}

/// A copy of the state, to be written to the snapshot file.
#[derive(Debug)]
pub struct SnapshotBuilder {
    state: State,
    file: SnapshotFile,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError<u64>> {
        self.file.write(self.state.clone());
        Ok(snapshot(self.state.clone()))
    }
}

fn snapshot(state: State) -> Snapshot<TypeConfig> {
    let meta = SnapshotMeta {
        last_log_id: state.last_applied,
        last_membership: state.membership.clone(),
        snapshot_id: state.revision().to_string(),
    };
    let snapshot = Box::new(state);
    Snapshot { meta, snapshot }
}
