/// Longer than any healthy database call.
const TIMEOUT: Duration = Duration::from_secs(5);

struct Store {
    database: Database,
    committer: Committer<Error>,
}

impl Store {
    async fn open(database: Database) -> Result<(Self, Hub), Error> {
        let (timeline, last) = timeout(TIMEOUT, database.clone().position()).await??;
        let (publisher, hub) = Builder::new().last_commit(last).spawn()?;
        let reader = database.clone();
        let read_revision = move || {
            let position = reader.clone().position();
            async move {
                let (current, revision) = position.await?;
                // After a failover, the same revision may name another commit. 0 resets the engine.
                Ok(if current == timeline { revision } else { 0 })
            }
        };
        let (committer, task) = Committer::new(publisher, read_revision, TIMEOUT, sleep);
        tokio::spawn(task);
        Ok((Self { database, committer }, hub))
    }

    /// Cancel safe: if the change is committed, watchers get its event, a lag or an error.
    async fn write(&self, change: Change) -> Result<Revision, Error> {
        let database = self.database.clone();
        let commit = async move { Ok([(database.commit(&change).await?, [change])]) };
        Ok(self.committer.commit(commit).await?)
    }
}
