struct Store {
    database: Database,
    publisher: Arc<Mutex<Publisher>>,
}

impl Store {
    /// Cancel safe: if the change is committed, watchers get its event or a lag.
    async fn write(&self, change: Change) -> Result<Revision> {
        // This lock orders the commits. It moves into the task, which outlives a cancelled caller.
        let mut publisher = Arc::clone(&self.publisher).lock_owned().await;
        let database = self.database.clone();
        let write = tokio::spawn(async move {
            // Waits for capacity, and fails after `close`: both before the commit.
            drop(publisher.reserve_async().await?);
            let committed = database.commit(change.clone()).await;
            if committed.is_err()
                && let Ok(last) = database.revision().await
            {
                // It may have committed anyway. `lost` ignores a published revision.
                publisher.lost(last)?;
            }
            let revision = committed?;
            // Revisions are consecutive here, so a gap shows an earlier write that failed unreported.
            publisher.lost(revision - 1)?;
            let transaction = [(revision, [change])];
            Ok(publisher.publish_transactions_async(transaction).await?)
        });
        write.await?
    }

    /// Waits for the write that holds the lock, and then ends the watchers. Do not cancel it.
    async fn close(&self) -> Result<()> {
        let mut publisher = self.publisher.lock().await;
        // If the database cannot tell, assume that a commit is missing.
        let last = self.database.revision().await;
        let last = last.unwrap_or(publisher.revision() + 1);
        publisher.lost(last)?;
        Ok(publisher.close_async().await?)
    }
}
