//! The change log under concurrent writers, and under a Raft state machine, on any database.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use fastrand::Rng;
use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
use kvwatch::{Bookmark, Change, EndReason, Hub, Revision, Selector};
use kvwatch_log::{Appended, ChangeLog, CommitError, Entry, LogDatabase, Rows, RowsMut};
use tempfile::TempDir;

use crate::files;
use crate::ledger::key;
use crate::options::{Options, pick};
use crate::replica::{self, Receiver};
use crate::runner::{count, note};
use crate::store::{Feature, State, Store};

pub(crate) type Written<B> = Result<Appended, CommitError<<B as LogDatabase>::Error>>;
pub(crate) type Chunk = [(Revision, Vec<Change>)];

/// The calls of an example. None of them syncs.
pub(crate) trait Backend: LogDatabase + Sized {
    fn open(path: &Path) -> Self;
    fn commit(&self, entry: Entry<'_>, changes: &[Change]) -> Written<Self>;
    fn apply(&self, entry: Entry<'_>, chunk: &Chunk) -> Written<Self>;
    /// Installs a snapshot, whose state differs by these changes.
    fn install(&self, entry: Entry<'_>, index: Revision, changes: &[Change]) -> Written<Self>;
    fn read_all(&self) -> (Revision, State);
    fn error() -> Self::Error;
}

/// A database whose next sync can be made to fail.
struct Flaky<B> {
    backend: B,
    fails_sync: AtomicBool,
}

impl<B: Backend> LogDatabase for Flaky<B> {
    type Error = B::Error;

    fn read<T>(&self, work: impl FnOnce(&dyn Rows<Error = B::Error>) -> T) -> Result<T, B::Error> {
        self.backend.read(work)
    }

    fn write<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = B::Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, B::Error> {
        self.backend.write(work)
    }

    fn write_later<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = B::Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, B::Error> {
        self.backend.write_later(work)
    }

    fn sync(&self) -> Result<(), B::Error> {
        // Lets other writers commit during the sync.
        thread::yield_now();
        if self.fails_sync.swap(false, SeqCst) {
            return Err(B::error());
        }
        self.backend.sync()
    }
}

/// Concurrent writers, under assigned revisions.
pub(crate) const WRITERS: u8 = 0;
/// The caller's revisions, with delivery before or after the sync.
pub(crate) const RAFT: u8 = 1;
/// Either of them, with invalidations and snapshots.
pub(crate) const LAGS: u8 = 2;

/// What the usual histories must reach.
pub(crate) const OUTCOMES: &[&str] = &["resumed", "failed sync"];

/// One write of a state machine.
#[derive(Clone)]
enum Applied {
    Chunk(Vec<(Revision, Vec<Change>)>),
    /// An entry, after one that invalidates these keys.
    Unknown(Selector, Revision, Vec<Change>),
    Snapshot(Revision, Vec<Change>),
}

pub(crate) struct Logged<B: Backend, const MODE: u8> {
    running: Option<(ChangeLog<Flaky<B>>, Hub, Options)>,
    directory: TempDir,
    /// The files before some unsynced commits, as a power failure leaves them.
    synced: Option<TempDir>,
    backup: Option<(TempDir, Vec<Applied>)>,
    is_raft: bool,
    /// The epoch of a replicated log.
    epoch: Option<u64>,
    raft_log: Vec<Applied>,
    /// Whether the last commit since the start has failed.
    is_in_doubt: bool,
    rng: Rng,
}

impl<B: Backend, const MODE: u8> Logged<B, MODE> {
    fn log(&self) -> &ChangeLog<Flaky<B>> {
        &self.running.as_ref().expect("it runs").0
    }

    fn apply(&self, applied: &Applied) {
        let log = self.log();
        let backend = &log.database().backend;
        let committed = log.commit_deferred(log.begin(), |mut entry| match applied {
            Applied::Chunk(chunk) => backend.apply(entry, chunk),
            Applied::Unknown(keys, index, changes) => {
                if let Some(record) = entry.at(index - 1)? {
                    record.invalidate_keys(keys);
                }
                backend.apply(entry, &[(*index, changes.clone())])
            }
            Applied::Snapshot(index, changes) => backend.install(entry, *index, changes),
        });
        committed.unwrap();
    }

    /// Applies the transactions in one write, with gaps and empty entries between them. Returns their indexes.
    fn apply_new(&mut self, transactions: &[Vec<Change>]) -> Vec<Revision> {
        let (mut index, mut chunk, mut indexes) = (self.revision(), Vec::new(), Vec::new());
        for changes in transactions {
            if self.rng.u8(..4) == 0 {
                index += 1;
                chunk.push((index, Vec::new()));
            }
            index += pick(&mut self.rng, [1, 1, 2, 5]);
            chunk.push((index, changes.clone()));
            indexes.push(index);
        }
        let applied = match (transactions, self.unknown_keys()) {
            ([changes], Some(keys)) => {
                indexes = vec![index + 1];
                match self.rng.bool() {
                    true => Applied::Unknown(keys, index + 1, changes.clone()),
                    false => Applied::Snapshot(index + 1, changes.clone()),
                }
            }
            _ => Applied::Chunk(chunk),
        };
        self.apply(&applied);
        self.raft_log.push(applied);
        indexes
    }

    fn unknown_keys(&mut self) -> Option<Selector> {
        let keys = [
            Selector::exact(key(3)),
            Selector::range(key(4)..key(7)),
            Selector::prefix("other/"),
        ];
        let keys = pick(&mut self.rng, keys);
        (MODE == LAGS && self.rng.u8(..3) == 0).then_some(keys)
    }

    fn fail_sync(&self) {
        count("failed sync");
        let (log, hub, _) = self.running.as_ref().expect("it runs");
        let published = hub.revision();
        log.database().fails_sync.store(true, SeqCst);
        let is_refused = |error| matches!(error, Some(CommitError::SyncFailed(_)));
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| assert!(is_refused(log.sync().err())));
            }
        });
        let refused = log.commit_deferred(log.begin(), |_| panic!("a commit after a failed sync"));
        assert!(is_refused(refused.err()));
        log.shutdown(*crate::runner::PATIENCE).unwrap();
        assert_eq!(hub.revision(), published, "events follow a failed sync");
    }
}

/// Commits without a sync.
fn defer<B: Backend>(
    log: &ChangeLog<Flaky<B>>,
    changes: &[Change],
    unknown: Option<Selector>,
) -> Revision {
    let committed = log.commit_deferred(log.begin(), |mut entry| {
        unknown.inspect(|keys| entry.record().invalidate_keys(keys));
        log.database().backend.commit(entry, changes)
    });
    committed.unwrap()
}

impl<B: Backend, const MODE: u8> Store for Logged<B, MODE> {
    const FEATURES: &[Feature] = &[
        Feature::Kill,
        Feature::Backups,
        Feature::LiveBackup,
        Feature::PartialMirrors,
        Feature::Trim,
        Feature::DeferredCommits,
        Feature::KeysOnly,
        Feature::Lineage,
        Feature::Sequences,
        Feature::Bursts,
        if MODE == LAGS {
            Feature::Bursts
        } else {
            Feature::Retention
        },
    ];

    fn create(mut rng: Rng) -> Self {
        let is_raft = MODE == RAFT || MODE == LAGS && rng.bool();
        let epoch = (is_raft && rng.bool()).then_some(1);
        note(format_args!("Raft: {is_raft}, epoch: {epoch:?}"));
        Self {
            running: None,
            directory: files::directory(),
            synced: None,
            backup: None,
            is_raft,
            epoch,
            raft_log: Vec::new(),
            is_in_doubt: false,
            rng,
        }
    }

    fn start(&mut self, _: usize, options: &Options, _: &[Bookmark]) -> Hub {
        let database = Flaky {
            backend: B::open(self.directory.path()),
            fails_sync: AtomicBool::new(false),
        };
        let of_log = match self.epoch {
            Some(epoch) => options.log().replicated(epoch),
            None => options.log(),
        };
        let (log, hub) = ChangeLog::open(database, of_log).unwrap();
        self.running = Some((log, hub.clone(), options.clone()));
        self.is_in_doubt = false;
        hub
    }

    fn stop(&mut self, _: usize) {
        let (log, ..) = self.running.take().expect("it runs");
        self.synced = None;
        if self.rng.bool() {
            drop(log.into_database());
        }
    }

    fn commit(&mut self, changes: &[Change], is_durable: bool) {
        self.is_in_doubt = false;
        if !is_durable && self.synced.is_none() && self.rng.u8(..3) == 0 {
            self.synced = Some(files::crash_image(self.directory.path()));
        }
        let published = self.running.as_ref().map(|it| it.1.revision());
        if self.is_raft {
            self.apply_new(&[changes.to_vec()]);
        } else {
            let unknown = self.unknown_keys();
            defer(self.log(), changes, unknown);
        }
        if self.epoch.is_none() {
            let now = self.running.as_ref().map(|it| it.1.revision());
            assert_eq!(now, published, "an event precedes its sync");
        }
        if is_durable {
            self.settle();
        }
    }

    fn burst(&mut self, transactions: &[Vec<Change>]) -> Vec<Revision> {
        self.is_in_doubt = false;
        if self.is_raft {
            let indexes = self.apply_new(transactions);
            self.settle();
            return indexes;
        }
        self.synced = None;
        let (log, hub, _) = self.running.as_ref().expect("it runs");
        let write = |changes| {
            let revision = defer(log, changes, None);
            log.sync().unwrap();
            assert!(
                hub.revision() >= revision,
                "a synced commit is not published"
            );
            revision
        };
        thread::scope(|scope| {
            let writers = transactions.iter().map(|it| scope.spawn(move || write(it)));
            let writers = Vec::from_iter(writers).into_iter();
            writers.map(|writer| writer.join().unwrap()).collect()
        })
    }

    fn fail(&mut self) {
        let failure = CommitError::Database(B::error());
        let failed = self.log().commit_deferred(self.log().begin(), |mut entry| {
            entry.record().invalidate(b"");
            Err(failure)
        });
        failed.unwrap_err();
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
        self.log().database().backend.read_all().0
    }

    fn read_all(&mut self) -> State {
        self.log().database().backend.read_all().1
    }

    fn mirror(&mut self, _: usize, keys: Selector) -> Box<dyn Receiver> {
        let (log, hub, _) = self.running.as_ref().expect("it runs");
        let handle = log.handle();
        let read = move |_: SnapshotRequest| {
            let (revision, rows) = handle.get().ok_or("it is closed")?.backend.read_all();
            let mut snapshot = Snapshot::at(revision);
            snapshot.extend(rows);
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(snapshot)
        };
        replica::from_mirror(Mirror::watch(hub, keys, read).unwrap().1)
    }

    fn typed(&mut self, _: usize, _: Option<Bookmark>) -> Option<Box<dyn Receiver>> {
        None
    }

    fn settle(&mut self) {
        // A replicated log never needs a sync, so its power failures reach further back.
        if let (Some((log, ..)), None) = (&self.running, self.epoch) {
            log.sync().unwrap();
            self.synced = None;
        }
    }

    fn kill(&mut self) {
        if self.rng.bool() {
            self.fail_sync();
        }
        let image = self.synced.take().inspect(|_| count("power failure"));
        let image = image.unwrap_or_else(|| files::crash_image(self.directory.path()));
        let (_, _, options) = self.running.take().expect("it runs");
        self.directory = image;
        if self.epoch.is_some() {
            self.start(0, &options, &[]);
            self.raft_log.iter().for_each(|applied| self.apply(applied));
            self.stop(0);
        }
    }

    fn back_up(&mut self) {
        let image = files::crash_image(self.directory.path());
        self.backup = Some((image, self.raft_log.clone()));
    }

    fn restore(&mut self) {
        let (image, raft_log) = self.backup.as_ref().expect("there is one");
        self.directory = files::crash_image(image.path());
        self.raft_log.clone_from(raft_log);
        self.epoch = self.epoch.map(|epoch| epoch + 1);
    }

    fn trim(&mut self) {
        self.log().remove_old().unwrap();
    }
}
