//! The change log on fjall: the example of `kvwatch-log`.

#[path = "../../databases/log/examples/fjall/watched.rs"]
#[allow(dead_code, reason = "the tests of kvwatch-log use the rest")]
pub(crate) mod watched;

use std::path::Path;

use fastrand::Rng;
use fjall::PersistMode;
use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
use kvwatch::{Bookmark, Change, EndReason, Hub, PrevValue, Revision, Selector};
use kvwatch_log::{CommitError, Entry};
use tempfile::TempDir;

use crate::files;
use crate::logged::{Backend, Chunk, Written};
use crate::options::Options;
use crate::replica::{self, Receiver};
use crate::store::{Feature, State, Store};
use watched::WatchedFjall;

pub(crate) struct Fjall {
    running: Option<(WatchedFjall, Hub)>,
    directory: TempDir,
    backup: Option<TempDir>,
    /// Whether the last commit failed.
    is_in_doubt: bool,
    rng: Rng,
}

impl Fjall {
    fn database(&self) -> &WatchedFjall {
        &self.running.as_ref().expect("it runs").0
    }
}

impl Store for Fjall {
    const FEATURES: &[Feature] = &[
        Feature::Kill,
        Feature::Backups,
        Feature::LiveBackup,
        Feature::PartialMirrors,
        Feature::Trim,
        Feature::DeferredCommits,
        Feature::KeysOnly,
        Feature::Retention,
        Feature::Lineage,
        Feature::Sequences,
    ];

    fn create(rng: Rng) -> Self {
        Self {
            running: None,
            directory: files::directory(),
            backup: None,
            is_in_doubt: false,
            rng,
        }
    }

    fn start(&mut self, _: usize, options: &Options, _: &[Bookmark]) -> Hub {
        let opened = WatchedFjall::open(self.directory.path(), options.log());
        self.is_in_doubt = false;
        self.running.insert(opened.unwrap()).1.clone()
    }

    fn stop(&mut self, _: usize) {
        let (database, _) = self.running.take().expect("it runs");
        if self.rng.bool() {
            drop(database.0.into_database());
        }
    }

    fn commit(&mut self, changes: &[Change], is_durable: bool) {
        let mode = if is_durable {
            PersistMode::SyncAll
        } else {
            PersistMode::Buffer
        };
        self.database().commit(changes, mode).unwrap();
        self.is_in_doubt = false;
    }

    fn fail(&mut self) {
        let log = &self.database().0;
        let mut record = log.begin();
        record.push(b"t/k0", None, PrevValue::Unavailable).unwrap();
        let failure = CommitError::Database(fjall::Error::Poisoned);
        log.commit(record, |_| Err(failure)).unwrap_err();
        self.is_in_doubt = true;
    }

    fn shutdown_reason(&self) -> EndReason {
        if self.is_in_doubt {
            EndReason::Unpublished
        } else {
            EndReason::ShutDown
        }
    }

    fn revision(&mut self) -> Revision {
        self.database().0.database().read_all().unwrap().0
    }

    fn read_all(&mut self) -> State {
        Backend::read_all(&*self.database().0.database()).1
    }

    fn typed(&mut self, _: usize, _: Option<Bookmark>) -> Option<Box<dyn Receiver>> {
        None
    }

    fn mirror(&mut self, _: usize, keys: Selector) -> Box<dyn Receiver> {
        let (database, hub) = self.running.as_ref().expect("it runs");
        let handle = database.0.handle();
        let read = move |_: SnapshotRequest| {
            let (revision, rows) = handle.get().ok_or("it is closed")?.read_all()?;
            let mut snapshot = Snapshot::at(revision);
            snapshot.extend(
                rows.iter()
                    .map(|(key, value)| (key.to_vec(), value.to_vec())),
            );
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(snapshot)
        };
        replica::from_mirror(Mirror::watch(hub, keys, read).unwrap().1)
    }

    fn settle(&mut self) {
        if self.running.is_some() {
            Store::commit(self, &[], true);
        }
    }

    fn kill(&mut self) {
        let image = files::crash_image(self.directory.path());
        self.running = None;
        self.directory = image;
    }

    fn back_up(&mut self) {
        self.backup = Some(files::crash_image(self.directory.path()));
    }

    fn restore(&mut self) {
        self.directory = files::crash_image(self.backup.as_ref().expect("there is one").path());
    }

    fn trim(&mut self) {
        self.database().0.remove_old().unwrap();
    }
}

impl Backend for watched::Fjall {
    fn open(path: &Path) -> Self {
        Self::open(path).unwrap()
    }

    fn commit(&self, entry: Entry<'_>, changes: &[Change]) -> Written<Self> {
        self.commit(entry, changes, PersistMode::Buffer)
    }

    fn apply(&self, entry: Entry<'_>, chunk: &Chunk) -> Written<Self> {
        self.apply(entry, chunk)
    }

    /// The example has no snapshots, so this one ends before the changes.
    fn install(&self, mut entry: Entry<'_>, index: Revision, changes: &[Change]) -> Written<Self> {
        entry.snapshot(index - 1)?;
        self.apply(entry, &[(index, changes.to_vec())])
    }

    fn read_all(&self) -> (Revision, State) {
        let (revision, rows) = self.read_all().unwrap();
        let copy = |(key, value): &fjall::KvPair| (key.to_vec().into(), value.to_vec().into());
        (revision, rows.iter().map(copy).collect())
    }

    fn error() -> fjall::Error {
        fjall::Error::Poisoned
    }
}
