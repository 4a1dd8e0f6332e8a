use kvwatch::{Builder, Publisher};
use kvwatch_etcd::{Etcd, clock_revision};
use std::{error::Error, thread};

async fn serve(
    address: &str,
    run_store: impl FnOnce(Publisher) + Send + 'static,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Revisions must not start over at a restart. Pass your store's last commit, or else the clock.
    let (publisher, hub) = Builder::new().start_revision(clock_revision()?).spawn()?;
    thread::spawn(|| run_store(publisher));
    Ok(Etcd::for_hub(hub).build().serve(address).await?)
}
