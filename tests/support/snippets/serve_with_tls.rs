use kvwatch::Hub;
use kvwatch_etcd::{Access, Etcd, KeyRange, User};
use std::{error::Error, sync::Arc, time::Duration};
use tokio::net::TcpListener;
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};

async fn serve_with_tls(
    hub: Hub,
    listener: TcpListener,
    mut tls: ServerConfig,
    stop: impl Future<Output = ()>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let handshake = |stream| acceptor.accept(stream);

    let user = User::new("app", "secret").allow(Access::Read, KeyRange::prefix("app/"));
    let etcd = Etcd::for_hub(hub).user(user).build();
    let grace = Duration::from_secs(30);
    let cut_off = etcd.serve_on(listener, handshake, stop, grace).await?;
    println!("{cut_off} connections were cut off");
    Ok(())
}
