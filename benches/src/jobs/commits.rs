//! Commits that await: through a `Committer`, and under a plain mutex, which loses the event of a cancelled caller.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use kvwatch::{Builder, Change, Committer, Publisher, Revision};
use tokio::runtime;
use tokio::sync::Mutex;
use tokio::task::{self, JoinSet};

/// Readings: ns per commit, while all callers wait for their turns.
#[derive(Clone, Debug)]
pub(crate) struct Commits {
    pub(crate) has_committer: bool,
    pub(crate) callers: usize,
    pub(crate) commits: usize,
}

/// A database that does nothing but count its commits. Each call awaits once.
#[derive(Clone, Default)]
struct Database(Arc<AtomicU64>);

impl Database {
    async fn commit(self) -> Result<[(Revision, [Change; 1]); 1], Infallible> {
        task::yield_now().await;
        Ok([(self.0.fetch_add(1, Relaxed) + 1, [Change::put("k", "v")])])
    }

    async fn revision(self) -> Result<Revision, Infallible> {
        task::yield_now().await;
        Ok(self.0.load(Relaxed))
    }
}

#[derive(Clone)]
enum Writer {
    Committer(Committer<Infallible>),
    Mutex(Arc<Mutex<Publisher>>),
}

impl Writer {
    async fn write(self, database: Database, commits: usize) {
        for _ in 0..commits {
            let commit = database.clone().commit();
            match &self {
                Self::Committer(committer) => {
                    committer.commit(commit).await.expect("the engine runs");
                }
                Self::Mutex(publisher) => {
                    let mut publisher = publisher.lock().await;
                    let permit = publisher.reserve_async().await.expect("the engine runs");
                    let Ok(transactions) = commit.await;
                    let published = permit.publish_transactions(transactions);
                    published.expect("revisions increase");
                }
            }
        }
    }
}

impl Commits {
    pub(super) fn run(&self) -> Vec<f64> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_time().build();
        let runtime = runtime.expect("threads can be started");
        let (publisher, hub) = Builder::new().spawn().expect("the defaults are valid");
        let database = Database::default();
        let writer = if self.has_committer {
            let reader = database.clone();
            let read_revision = move || reader.clone().revision();
            let timeout = Duration::from_secs(5);
            let (committer, task) =
                Committer::new(publisher, read_revision, timeout, tokio::time::sleep);
            runtime.spawn(task);
            Writer::Committer(committer)
        } else {
            Writer::Mutex(Arc::new(Mutex::new(publisher)))
        };

        let per_caller = self.commits.div_ceil(self.callers);
        let start = Instant::now();
        let mut callers = JoinSet::new();
        for _ in 0..self.callers {
            let writing = writer.clone().write(database.clone(), per_caller);
            callers.spawn_on(writing, runtime.handle());
        }
        runtime.block_on(callers.join_all());
        vec![start.elapsed().as_nanos() as f64 / hub.revision() as f64]
    }
}
