//! The services in the test's own process, over the server's store.

use std::sync::Arc;

use kvwatch::Hub;
use kvwatch_etcd::{Etcd, EtcdBuilder};
use kvwatch_server::{Store, StoreOptions};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::Client;
use crate::HANG;

/// A server in this process, which ends when it is dropped.
#[derive(Debug)]
pub struct Local {
    /// The store that is served.
    pub store: Arc<Store>,
    address: String,
    /// One task, which ends when it is dropped.
    serving: JoinSet<()>,
    /// Dropping it lets the server end once no call is open.
    running: oneshot::Sender<()>,
    folder: TempDir,
}

impl Local {
    /// Starts a server that keeps `history` events in memory, configured by `configure`.
    ///
    /// # Panics
    /// If the server does not start.
    pub async fn start(
        history: usize,
        configure: impl FnOnce(EtcdBuilder<Store>) -> EtcdBuilder<Store>,
    ) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let store = open(&folder, history);
        let etcd = configure(Etcd::builder(store.hub(), Arc::clone(&store))).build();
        Self::serve(folder, store, &etcd).await
    }

    /// Starts a server whose watches are those of another engine.
    ///
    /// # Panics
    /// If the server does not start.
    pub async fn with_hub(hub: Hub) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let store = open(&folder, 0);
        let etcd = Etcd::builder(hub, Arc::clone(&store)).build();
        Self::serve(folder, store, &etcd).await
    }

    /// Starts a server of the store that `wrap` makes of the usual one.
    ///
    /// # Panics
    /// If the server does not start.
    pub async fn with_store<S: kvwatch_etcd::Store>(wrap: impl FnOnce(Arc<Store>) -> S) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let store = open(&folder, 1000);
        let wrapped = Arc::new(wrap(Arc::clone(&store)));
        let etcd = Etcd::builder(store.hub(), wrapped).build();
        Self::serve(folder, store, &etcd).await
    }

    async fn serve<S>(folder: TempDir, store: Arc<Store>, etcd: &Etcd<S>) -> Self
    where
        S: kvwatch_etcd::Store,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address").to_string();
        let routes = Server::builder()
            .layer(etcd.layer())
            .add_service(etcd.kv())
            .add_service(etcd.watch())
            .add_service(etcd.lease())
            .add_service(etcd.maintenance())
            .add_service(etcd.cluster())
            .add_service(etcd.auth())
            .add_service(etcd.lock())
            .add_service(etcd.election());
        let (running, stopping) = oneshot::channel();
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let listener = TcpIncoming::from(listener);
            let stopping = async { drop(stopping.await) };
            let served = routes.serve_with_incoming_shutdown(listener, stopping);
            served.await.expect("it serves");
        });
        Self {
            store,
            address,
            serving,
            running,
            folder,
        }
    }

    /// Stops the server, and starts one on the same files, at another address.
    ///
    /// # Panics
    /// If a client has a call or a stream open, or the server does not start.
    pub async fn restart(self) -> Self {
        let folder = self.stop().await;
        let store = open(&folder, 1000);
        let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
        Self::serve(folder, store, &etcd).await
    }

    /// Stops the server, and returns the folder of its store.
    ///
    /// # Panics
    /// If a client has a call or a stream open.
    pub async fn stop(self) -> TempDir {
        let Self {
            store,
            mut serving,
            running,
            folder,
            ..
        } = self;
        drop(running);
        let ended = tokio::time::timeout(HANG, serving.join_next()).await;
        drop(ended.expect("no call is open"));
        // The last handle closes the files.
        drop(store);
        folder
    }

    /// The store's hub.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.store.hub()
    }

    /// The address that it listens on.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Opens another connection.
    pub async fn client(&self) -> Client {
        Client::connect(&self.address).await
    }
}

fn open(folder: &TempDir, history: usize) -> Arc<Store> {
    let mut options = StoreOptions::default();
    options.history = history;
    let store = Store::open(folder.path(), &options).expect("a store");
    Arc::new(store)
}
