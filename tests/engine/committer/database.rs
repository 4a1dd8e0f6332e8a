//! A database whose commit misbehaves as its key says.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvwatch::{Bytes, Change, Revision};
use tokio::time::sleep;

use super::{Error, TIMEOUT};

#[derive(Clone, Default)]
pub(super) struct Database {
    /// The key of each commit.
    log: Arc<Mutex<Vec<Bytes>>>,
    timeline: Arc<AtomicU32>,
    /// How much each commit raises the revision.
    step: Revision,
    /// The lock on the revision's row, which a commit holds until it lands.
    row: Arc<tokio::sync::Mutex<()>>,
    /// Calls that begin meanwhile never return.
    is_silent: Arc<AtomicBool>,
}

impl Database {
    pub(super) fn new(step: Revision) -> Self {
        Self {
            step,
            ..Self::default()
        }
    }

    pub(super) async fn commit(&self, change: &Change) -> Result<Revision, Error> {
        self.round_trip().await;
        let key = change.key().clone();
        let database = self.clone();
        match &key[..] {
            b"constraint" => Err("a constraint refuses the row".into()),
            b"error" => {
                self.append(key);
                Err("the connection broke after the commit".into())
            }
            b"broken" => {
                let row = Arc::clone(&self.row).lock_owned().await;
                tokio::spawn(async move {
                    sleep(Duration::from_secs(1)).await;
                    database.append(key);
                    drop(row);
                });
                Err("the connection broke during the commit".into())
            }
            // The network delays the request, so it holds no lock meanwhile.
            b"late" => {
                tokio::spawn(async move {
                    sleep(TIMEOUT + Duration::from_secs(1)).await;
                    database.append(key);
                });
                pending().await
            }
            b"slow" => {
                sleep(Duration::from_secs(2)).await;
                Ok(self.append(key))
            }
            b"failover" => {
                self.roll_back_to(0);
                Ok(self.append(key))
            }
            b"panic" => {
                self.append(key);
                panic!("on purpose");
            }
            _ => {
                let revision = self.append(key);
                self.round_trip().await;
                Ok(revision)
            }
        }
    }

    pub(super) async fn revision(self) -> Result<Revision, Error> {
        self.round_trip().await;
        drop(self.row.lock().await);
        Ok(self.last())
    }

    pub(super) async fn position(self) -> Result<(u32, Revision), Error> {
        let revision = self.clone().revision().await?;
        Ok((self.timeline.load(Relaxed), revision))
    }

    /// Promotes a standby that has only these commits.
    pub(super) fn fail_over_to(&self, commits: usize) {
        self.roll_back_to(commits);
        self.timeline.fetch_add(1, Relaxed);
    }

    pub(super) async fn wait_for_revision(&self, revision: Revision) {
        while self.last() < revision {
            sleep(Duration::from_millis(1)).await;
        }
    }

    pub(super) fn keys(&self) -> Vec<Bytes> {
        self.log.lock().unwrap().clone()
    }

    pub(super) fn roll_back_to(&self, commits: usize) {
        self.log.lock().unwrap().truncate(commits);
    }

    pub(super) fn set_silent(&self, is_silent: bool) {
        self.is_silent.store(is_silent, Relaxed);
    }

    fn append(&self, key: Bytes) -> Revision {
        self.log.lock().unwrap().push(key);
        self.last()
    }

    fn last(&self) -> Revision {
        self.log.lock().unwrap().len() as Revision * self.step
    }

    async fn round_trip(&self) {
        tokio::task::yield_now().await;
        if self.is_silent.load(Relaxed) {
            pending::<()>().await;
        }
    }
}
