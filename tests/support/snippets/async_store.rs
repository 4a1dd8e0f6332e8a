use kvwatch::mirror::{Snapshot, SnapshotRequest, read_async};
use kvwatch::{Builder, Change, Mirror, Publisher, Revision, Selector};
use std::{error::Error, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Stands in for your database, which keeps its revision with its data.
#[derive(Clone)]
struct Database(Arc<Mutex<Snapshot>>);

impl Database {
    /// As on a server or in `spawn_blocking`, the commit continues even if nobody awaits it.
    async fn commit(&self, change: Change) -> Result<Revision> {
        let state = Arc::clone(&self.0);
        let commit = tokio::spawn(async move {
            let mut state = state.lock().await;
            let revision = state.revision() + 1;
            state.apply(revision, [&change]);
            revision
        });
        Ok(commit.await?)
    }

    /// Reads the rows and their revision together.
    async fn read(self) -> Result<Snapshot> {
        Ok(self.0.lock().await.clone())
    }
}

struct Store {
    database: Database,
    publisher: Arc<Mutex<Publisher>>,
}

impl Store {
    /// Cancel safe: the change is either committed and published, or neither.
    async fn write(&self, change: Change) -> Result<Revision> {
        // This lock orders the commits. It moves into the task, which outlives a cancelled caller.
        let mut publisher = Arc::clone(&self.publisher).lock_owned().await;
        let database = self.database.clone();
        let write = tokio::spawn(async move {
            let permit = publisher.reserve_async().await?; // Fails after `close`, before the commit.
            let revision = database.commit(change.clone()).await?;
            Ok(permit.publish_transactions([(revision, [change])])?)
        });
        write.await?
    }

    /// Waits for the write that holds the lock, and then ends the watchers.
    async fn close(&self) -> Result<()> {
        Ok(self.publisher.lock().await.close_async().await?)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let database = Database(Arc::new(Mutex::new(Snapshot::at(0))));
    let last = database.clone().read().await?.revision();
    let (publisher, hub) = Builder::new().start_revision(last).spawn()?;

    let reader = database.clone();
    let read = read_async(move |_: SnapshotRequest| reader.clone().read());
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    let driving = tokio::spawn(async move { driver.run_async().await });

    let store = Store {
        database,
        publisher: Arc::new(Mutex::new(publisher)),
    };
    // A request that may time out during its commit.
    let _ = timeout(Duration::ZERO, store.write(Change::put("port", "80"))).await;

    store.close().await?; // Before `main` returns, because that cancels every task.
    driving.await??;
    assert_eq!(mirror.view().unwrap().get("port").unwrap(), "80");
    Ok(())
}
