use kvwatch::Hub;
use kvwatch_etcd::Etcd;
use std::error::Error;

async fn serve(hub: Hub, address: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Clients cannot resume a watch at revision 0, so wait for the first revision.
    hub.wait_for_async(1).await?;
    Etcd::for_hub(hub).build().serve(address).await?;
    Ok(())
}
