//! A server of etcd's API for the command to follow.

use std::future::pending;
use std::sync::mpsc;

use kvwatch_server::{ListenAddress, ServerOptions};
use tokio::runtime::Runtime;

use super::process::HANG;

/// Serves on a free port until the runtime is dropped. Returns the address.
pub(crate) fn start(mut options: ServerOptions) -> (Runtime, String) {
    options.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let (listening, address) = mpsc::channel();
    let listening = move |addresses: &[ListenAddress]| {
        listening.send(addresses[0].socket_address()).unwrap();
    };
    let runtime = Runtime::new().unwrap();
    runtime.spawn(async { options.serve(listening, pending()).await.unwrap() });
    let address = address.recv_timeout(HANG).expect("the server starts");
    (runtime, address.unwrap().to_string())
}
