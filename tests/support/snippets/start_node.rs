/// Returns the hub and a mirror for this node's consumers, once the node has caught up.
/// `read_index` asks the leader for the index of the last committed entry.
async fn hand_out(
    hub: Hub,
    database: Database,
    read_index: impl Future<Output = Result<Revision, Error>>,
) -> Result<(Hub, Mirror), Error> {
    // The read barrier. Until here, a restarted node may apply entries that it has published before.
    hub.wait_for_async(read_index.await?).await?;
    let read = move |_| database.read();
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    thread::spawn(move || driver.run_retrying(Backoff::default()));
    Ok((hub, mirror))
}
