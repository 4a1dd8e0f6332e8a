use kvwatch_etcd::{Etcd, clock_revision};
type Error = Box<dyn std::error::Error + Send + Sync>;

async fn serve(address: &str, run_store: impl FnOnce(kvwatch::Publisher) + Send + 'static) -> Result<(), Error> {
    // Revisions must not start over at a restart. This store keeps no revision, so they start at the current time.
    let (publisher, hub) = kvwatch::Builder::new().start_revision(clock_revision()?).spawn()?;
    std::thread::spawn(|| run_store(publisher));
    Ok(Etcd::for_hub(hub).build().serve(address).await?)
}
