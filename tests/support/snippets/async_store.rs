/// Longer than any healthy database call.
const TIMEOUT: Duration = Duration::from_secs(5);
const RESET: &str = "the database has lost commits: build a new engine";

async fn in_time<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, call).await?
}

struct Store {
    database: Database,
    /// `None` after a reset.
    publisher: Arc<Mutex<Option<Publisher>>>,
}

impl Store {
    /// Cancel safe: if the change is committed, watchers get its event, a lag or a reset.
    async fn write(&self, change: Change) -> Result<Revision> {
        // This lock orders the commits. It moves into the task, which outlives a cancelled caller.
        let mut locked = Arc::clone(&self.publisher).lock_owned().await;
        let database = self.database.clone();
        let write = tokio::spawn(async move {
            let publisher = locked.as_mut().ok_or(RESET)?;
            // Waits for capacity, and fails after `close`: both before the commit.
            drop(publisher.reserve_async().await?);
            let committed = in_time(database.commit(change.clone())).await;
            if committed.is_err()
                && let Ok(last) = in_time(database.revision()).await
            {
                // It may have committed anyway. `lost` ignores a published revision.
                publisher.lost(last)?;
            }
            let revision = committed?;
            // A repeated revision shows lost commits.
            if revision <= publisher.revision() {
                locked.take().ok_or(RESET)?.reset_async().await?;
                return Err(RESET.into());
            }
            // Revisions are consecutive here, so a gap shows an earlier write that failed unreported.
            publisher.lost(revision - 1)?;
            let transaction = [(revision, [change])];
            Ok(publisher.publish_transactions_async(transaction).await?)
        });
        write.await?
    }

    /// Waits for the write that holds the lock, and then ends the watchers. Do not cancel it.
    async fn close(&self) -> Result<()> {
        let mut locked = self.publisher.lock().await;
        let publisher = locked.as_mut().ok_or(RESET)?;
        // If the database cannot tell, assume that a commit is missing.
        let last = in_time(self.database.revision()).await;
        let last = last.unwrap_or(publisher.revision() + 1);
        publisher.lost(last)?;
        Ok(publisher.close_async().await?)
    }
}
