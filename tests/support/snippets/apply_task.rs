/// What Raft has committed, in the order of its log.
enum Committed {
    /// Each entry's index and changes. An entry without changes counts too.
    Entries(Vec<(Revision, Vec<Change>)>),
    /// The last index of a snapshot that the node has received.
    Snapshot(Revision),
}

async fn apply(
    mut publisher: Publisher,
    mut database: Database,
    mut committed: mpsc::Receiver<Committed>,
) -> Result<(), Error> {
    while let Some(next) = committed.recv().await {
        let permit = publisher.reserve_async().await?;
        match next {
            Committed::Entries(entries) => {
                database.commit(&entries).await?;
                permit.publish_transactions(entries)?;
            }
            Committed::Snapshot(index) => {
                database.install(index).await?;
                publisher.lost(index)?; // Watchers get a lag, and mirrors read the store again.
            }
        }
    }
    Ok(publisher.close_async().await?)
}
