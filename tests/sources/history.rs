//! One random history of a source.

use fastrand::Rng;
use kvwatch::{Bookmark, Change, EndReason, Revision, Selector, WaitError, WatchError};
use kvwatch_tests::checker::Complete;

use crate::ledger::{Ledger, key};
use crate::options::Options;
use crate::process::{Process, catch_up};
use crate::replica::{Replica, Saved};
use crate::runner::{PATIENCE, count, note};
use crate::store::{Feature, MAIN, SECOND, Store, assert_same};
use crate::threads::Threads;
use crate::watch::Watch;

const STEPS: usize = 40;

#[derive(Clone, Copy, Debug)]
enum Step {
    Commit,
    Burst,
    Fail,
    Trim,
    Watch,
    Mirror,
    Typed,
    Resume,
    Receive,
    Rest,
    Restart,
    CommitWhileStopped,
    Kill,
    BackUp,
    Restore,
    ToggleSecond,
}

/// Each step, its weight, and the feature that it needs.
const WEIGHTS: [(Step, usize, Option<Feature>); 16] = [
    (Step::Commit, 30, None),
    (Step::Burst, 10, Some(Feature::Bursts)),
    (Step::Fail, 4, None),
    (Step::Trim, 3, Some(Feature::Trim)),
    (Step::Watch, 6, None),
    (Step::Mirror, 4, None),
    (Step::Typed, 5, None),
    (Step::Resume, 8, None),
    (Step::Receive, 16, None),
    (Step::Rest, 3, None),
    (Step::Restart, 3, None),
    (Step::CommitWhileStopped, 2, Some(Feature::OtherWriters)),
    (Step::Kill, 2, Some(Feature::Kill)),
    (Step::BackUp, 2, Some(Feature::Backups)),
    (Step::Restore, 3, Some(Feature::Backups)),
    (Step::ToggleSecond, 4, Some(Feature::SecondFollower)),
];

pub(crate) struct History<S> {
    /// Consumers are dropped before their source.
    processes: [Option<Process>; 2],
    source: S,
    ledger: Ledger,
    backup: Option<Ledger>,
    /// The last revision that must survive a kill.
    durable: Revision,
    /// Every bookmark that was handed out.
    saved: Vec<Saved>,
    /// The number of bookmarks at the last kill or restore. Later ones belong to the current history.
    doubtful: usize,
    /// Whether every run keeps every event, so that lags and `Compacted` are wrong.
    is_lossless: bool,
    threads: Threads,
    /// Forked for each step, so that scheduling does not change later steps.
    rng: Rng,
}

impl<S: Store> History<S> {
    pub(crate) fn run(seed: u64) {
        let mut rng = Rng::with_seed(seed);
        let mut history = Self {
            threads: Threads::from_now(),
            processes: [None, None],
            source: S::create(rng.fork()),
            ledger: Ledger::default(),
            backup: None,
            durable: 0,
            saved: Vec::new(),
            doubtful: 0,
            is_lossless: Self::has(Feature::Retention) && rng.u8(..3) == 0,
            rng: rng.fork(),
        };
        let possible = WEIGHTS.iter().filter(|step| step.2.is_none_or(Self::has));
        let steps = possible.flat_map(|&(step, weight, _)| std::iter::repeat_n(step, weight));
        let steps: Vec<Step> = steps.collect();
        history.start(MAIN);
        for _ in 0..STEPS {
            history.rng = rng.fork();
            history.step(steps[rng.usize(..steps.len())]);
        }
        history.finish();
    }

    fn has(feature: Feature) -> bool {
        S::FEATURES.contains(&feature)
    }

    fn step(&mut self, step: Step) {
        let is_second = self.rng.bool() && self.processes[SECOND].is_some();
        let process = if is_second { SECOND } else { MAIN };
        note(format_args!("{step:?}"));
        match step {
            Step::Commit => self.commit(),
            Step::Burst => self.burst(),
            Step::Fail => self.source.fail(),
            Step::Trim => self.source.trim(),
            Step::Watch => self.watch(process),
            Step::Mirror => self.mirror(process),
            Step::Typed => self.typed(process, None),
            Step::Resume => self.resume_any(process),
            Step::Receive => {
                for process in self.processes.iter_mut().flatten() {
                    process.receive_some(&self.ledger, &mut self.rng);
                }
            }
            Step::Rest => self.rest(),
            Step::Restart => {
                self.stop(MAIN);
                self.start(MAIN);
            }
            Step::CommitWhileStopped => self.commit_while_stopped(),
            Step::Kill => self.kill(),
            Step::Restore if self.backup.is_some() => self.restore(),
            Step::BackUp | Step::Restore => self.back_up(),
            Step::ToggleSecond if is_second => self.stop(SECOND),
            Step::ToggleSecond if self.processes[SECOND].is_none() => self.start(SECOND),
            Step::ToggleSecond => {}
        }
    }

    fn process(&mut self, process: usize) -> &mut Process {
        self.processes[process].as_mut().expect("it runs")
    }

    fn start(&mut self, process: usize) {
        let options = if self.is_lossless {
            Options::lossless(&mut self.rng)
        } else {
            Options::any(&mut self.rng, Self::has(Feature::KeysOnly))
        };
        note(format_args!("  start {process} with {options:?}"));
        let bookmarks: Vec<Bookmark> = self.saved.iter().map(|saved| saved.bookmark).collect();
        let hub = self.source.start(process, &options, &bookmarks);
        note(format_args!("  at {}", hub.bookmark()));
        self.processes[process] = Some(Process::new(hub, options));
    }

    fn stop(&mut self, process: usize) {
        let Some(mut stopped) = self.processes[process].take() else {
            return;
        };
        note(format_args!("  stop {process}"));
        self.source.stop(process);
        stopped.end(&self.source, &self.ledger, false);
        self.durable = self.durable.max(stopped.hub.revision());
        self.keep(stopped.take_bookmarks(&self.ledger));
    }

    /// Adds the bookmarks that are new.
    fn keep(&mut self, bookmarks: Vec<Saved>) {
        for new in bookmarks {
            let is_same = |old: &Saved| old.bookmark == new.bookmark && old.state == new.state;
            if !self.saved.iter().any(is_same) {
                self.saved.push(new);
            }
        }
    }

    fn collect_bookmarks(&mut self) {
        let processes = self.processes.iter_mut().flatten();
        let new = processes.flat_map(|process| process.take_bookmarks(&self.ledger));
        let new = new.collect();
        self.keep(new);
    }

    fn transaction(&mut self) -> Vec<Change> {
        let may_repeat_keys = Self::has(Feature::Sequences);
        self.ledger.transaction(&mut self.rng, may_repeat_keys)
    }

    fn commit(&mut self) {
        let changes = self.transaction();
        let is_durable = !Self::has(Feature::DeferredCommits) || self.rng.u8(..3) > 0;
        self.source.commit(&changes, is_durable);
        self.committed(changes, is_durable);
    }

    fn burst(&mut self) {
        let mut transactions = Vec::from_iter((0..self.rng.u8(2..=6)).map(|_| self.transaction()));
        // Their order is open, and stores differ in whether a second delete of a key is an event.
        let mut deleted = std::collections::BTreeSet::new();
        for changes in &mut transactions {
            changes
                .retain(|change| change.value().is_some() || deleted.insert(change.key().clone()));
        }
        let revisions = self.source.burst(&transactions);
        let mut commits = Vec::from_iter(revisions.into_iter().zip(transactions));
        commits.sort_by_key(|(revision, _)| *revision);
        for (revision, changes) in commits {
            let changes = self.ledger.with_prev_values(changes);
            self.committed_at(revision, changes, true);
        }
    }

    /// Notes the last commit in the ledger.
    fn committed(&mut self, changes: Vec<Change>, is_durable: bool) {
        let revision = self.source.revision();
        self.committed_at(revision, changes, is_durable);
    }

    fn committed_at(&mut self, revision: Revision, changes: Vec<Change>, is_durable: bool) {
        let (count, first) = (changes.len(), &changes[..changes.len().min(4)]);
        note(format_args!(
            "  revision {revision}, durable: {is_durable}, {count} changes: {first:?}"
        ));
        let has_prev_values = self.processes.iter().flatten().all(|process| {
            let keeps = |change| S::keeps_prev_value(&process.options, change);
            changes.iter().all(keeps)
        });
        self.ledger.push(revision, changes, has_prev_values);
        if is_durable {
            self.durable = revision;
        }
    }

    fn commit_while_stopped(&mut self) {
        self.stop(MAIN);
        let changes = self.transaction();
        self.source.commit(&changes, true);
        self.start(MAIN);
        self.committed(changes, true);
    }

    fn open_watch(&mut self, process: usize, after: Option<Bookmark>) -> Result<Watch, WatchError> {
        let Process { hub, options, .. } = self.processes[process].as_ref().expect("it runs");
        let writer = self.source.writer().map(|writer| writer.0);
        Watch::open::<S>(hub, after, writer, options.values, self.rng.fork())
    }

    fn watch(&mut self, process: usize) {
        let watch = self.open_watch(process, None).unwrap();
        note(format_args!("  {} in {process}", watch.trace.name));
        let (start, last) = (watch.trace.start, self.source.revision());
        assert!(start <= last + 1, "a watch starts at {start}, after {last}");
        self.process(process).watches.push(watch);
    }

    fn mirror(&mut self, process: usize) {
        if !self.process(process).options.values {
            return;
        }
        let is_partial = Self::has(Feature::PartialMirrors) && self.rng.bool();
        let part = is_partial.then(|| Selector::range(&key(2)[..]..&key(6)[..]));
        let name = format!("the mirror of {part:?} in {process}");
        let receiver = self
            .source
            .mirror(process, part.clone().unwrap_or_else(Selector::all));
        let mut mirror = Replica::new(name, receiver, None, S::decode);
        mirror.part = part;
        self.process(process).mirrors.push(mirror);
    }

    fn open_typed(&mut self, process: usize, after: Option<&Saved>) -> Option<Replica> {
        if !self.process(process).options.values {
            return None;
        }
        let (bookmark, state) = after.map(|it| (it.bookmark, it.state.clone())).unzip();
        let name = format!("the typed receiver in {process} after {bookmark:?}");
        let receiver = self.source.typed(process, bookmark)?;
        Some(Replica::new(name, receiver, state, S::decode))
    }

    fn typed(&mut self, process: usize, after: Option<&Saved>) {
        let typed = self.open_typed(process, after);
        self.process(process).typed.extend(typed);
    }

    fn resume_any(&mut self, process: usize) {
        self.collect_bookmarks();
        let is_typed = self.rng.u8(..3) == 0;
        let index = (self.rng.f64() * self.saved.len() as f64) as usize;
        let saved = self.saved[index].clone();
        note(format_args!(
            "  after {} in {process}, typed: {is_typed}",
            saved.bookmark
        ));
        if is_typed || saved.is_typed {
            return self.typed(process, Some(&saved));
        }
        let watch = self.resume(process, index);
        self.process(process).watches.extend(watch);
    }

    /// Resumes from a saved bookmark, and checks that the source was right to accept or refuse it.
    fn resume(&mut self, process: usize, index: usize) -> Option<Watch> {
        let Saved {
            bookmark, state, ..
        } = self.saved[index].clone();
        let refusal = match self.open_watch(process, Some(bookmark)) {
            Ok(watch) => {
                let what = format_args!("bookmark {bookmark} of another history is accepted");
                assert_same(&state, &self.ledger.state_at(bookmark.revision), what);
                count("resumed");
                return Some(watch);
            }
            Err(refusal) => refusal,
        };
        let is_doubtful = index < self.doubtful || !Self::has(Feature::Lineage);
        let is_right = match refusal {
            WatchError::Compacted { requested, oldest } => {
                count("compacted");
                !self.is_lossless && requested == bookmark.revision + 1 && requested < oldest
            }
            WatchError::OtherEpoch { requested, .. } => {
                count("other epoch");
                is_doubtful && requested == bookmark.epoch
            }
            WatchError::RolledBack { requested, kept } => {
                count("rolled back");
                is_doubtful && requested == bookmark.revision && kept < requested
            }
            _ => false,
        };
        assert!(
            is_right,
            "bookmark {bookmark} is refused for no reason: {refusal:?}"
        );
        None
    }

    fn rest(&mut self) {
        self.source.settle();
        self.assert_database();
        for process in self.processes.iter_mut().flatten() {
            process.rest(&self.source, &self.ledger, self.is_lossless);
        }
        self.threads.assert_idle();
    }

    fn assert_database(&mut self) {
        let what = format_args!("the database is not what was committed");
        assert_same(&self.source.read_all(), &self.ledger.state(), what);
    }

    fn kill(&mut self) {
        self.collect_bookmarks();
        for process in std::mem::take(&mut self.processes).into_iter().flatten() {
            self.durable = self.durable.max(process.hub.revision());
            for watch in &process.watches {
                watch.judge(&self.source, &self.ledger, Complete::No);
            }
        }
        self.source.kill();
        self.doubtful = self.saved.len();
        self.start(MAIN);
        let (survived, durable) = (self.source.revision(), self.durable);
        assert!(
            survived >= durable,
            "revision {durable} was synced or published, and is lost"
        );
        self.ledger.truncate(survived);
        self.assert_database();
    }

    fn back_up(&mut self) {
        let is_live = Self::has(Feature::LiveBackup) && self.rng.u8(..3) > 0;
        if is_live {
            self.source.settle();
        } else {
            self.stop(MAIN);
        }
        note(format_args!("  back up {}", self.ledger.head()));
        self.source.back_up();
        self.backup = Some(self.ledger.clone());
        if !is_live {
            self.start(MAIN);
        }
    }

    /// Restores the backup, and commits under the revisions that it has lost.
    fn restore(&mut self) {
        // A follower that has seen this commit must notice the restore.
        self.commit();
        self.stop(MAIN);
        if !Self::has(Feature::LiveRestore) {
            self.stop(SECOND);
        }
        self.source.settle();
        if let Some(second) = &self.processes[SECOND] {
            second.wait_for(&self.ledger);
        }
        self.collect_bookmarks();
        let second = self.processes[SECOND].take();
        let backup = self.backup.clone().expect("there is one");
        let lost = std::mem::replace(&mut self.ledger, backup);
        self.source.restore();
        // A restore in place looks like a change of the schema, which may hide commits of other writers.
        self.is_lossless &= second.is_none() || !Self::has(Feature::OtherWriters);
        self.durable = self.ledger.head();
        self.start(MAIN);
        self.assert_database();
        (0..self.rng.u8(..4)).for_each(|_| self.commit());
        if let Some(mut second) = second {
            let ended = second.hub.wait_for(Revision::MAX, *PATIENCE);
            let reset = EndReason::SourceReset;
            let is_reset =
                matches!(ended, Err(WaitError::Closed { reason, .. }) if reason == reset);
            assert!(
                is_reset,
                "the second follower misses the restore: {ended:?}"
            );
            self.source.stop(SECOND);
            second.end(&self.source, &lost, true);
            self.keep(second.take_bookmarks(&lost));
        }
        self.doubtful = self.saved.len();
    }

    /// Resumes from every bookmark, and stops.
    fn finish(mut self) {
        note(format_args!("Finish"));
        self.rest();
        self.collect_bookmarks();
        for (index, saved) in self.saved.clone().iter().enumerate() {
            let is_second = self.rng.bool() && self.processes[SECOND].is_some();
            let process = if is_second { SECOND } else { MAIN };
            if saved.is_typed {
                if let Some(mut typed) = self.open_typed(process, Some(saved)) {
                    typed.assert_catches_up(&self.ledger);
                }
            } else if let Some(mut watch) = self.resume(process, index) {
                catch_up(&mut watch, &self.source, &self.ledger, self.is_lossless);
            }
        }
        self.stop(SECOND);
        self.stop(MAIN);
    }
}
