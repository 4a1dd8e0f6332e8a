//! A server on a sample store.

use std::path::Path;

use kvwatch_server::{ListenAddress, ServerOptions};
use tokio::sync::oneshot;
use tonic::transport::Channel;

/// As a key and as the end of a range, this selects every key.
pub(crate) const ALL: &str = "\0";

/// Serves a store while `work` runs.
pub(crate) async fn served(store: &Path, users: Option<&Path>, work: impl AsyncFnOnce(Channel)) {
    let mut options = ServerOptions::new(store);
    options.listen = vec!["127.0.0.1:0".parse().unwrap()];
    options.user_file = users.map(Path::to_path_buf);
    let (listening, address) = oneshot::channel();
    let listening = |addresses: &[ListenAddress]| {
        listening
            .send(addresses[0].socket_address().unwrap())
            .unwrap();
    };
    let (stop, stopped) = oneshot::channel();
    let server = tokio::spawn(options.serve(listening, async { stopped.await.unwrap() }));
    let Ok(address) = address.await else {
        panic!("the server did not start: {:?}", server.await);
    };
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    let channel = endpoint.connect().await.unwrap();
    work(channel).await;
    stop.send(()).unwrap();
    server.await.unwrap().unwrap();
}
