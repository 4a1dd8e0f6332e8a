//! The cursor of a source, with the hash in it.

use std::time::Duration;

use kvwatch::Bookmark;
use kvwatch_etcd::source::{Cursor, EtcdSource};
use kvwatch_server::{ListenAddress, ServerOptions};
use tokio::sync::oneshot;

use crate::FIRST;

const EPOCH: u64 = 0x5eed;

/// The cursor of a source of everything in `store-stopped`: version 1, then the epoch, the cluster, the
/// revision, the number of keys, the newest change, and the hash of its keys.
fn cursor() -> [u8; Cursor::LEN] {
    let numbers = [
        EPOCH,
        0x18f3_fb55_72b3_7a11,
        12,
        4,
        12,
        0xa0ee_0b46_0b3b_04ab,
    ];
    let mut bytes = vec![1];
    bytes.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
    bytes.try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn goes_on() {
    let data = FIRST.data();
    let mut options = ServerOptions::new(data.path().join("store-stopped"));
    options.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let (listening, address) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let listening = |addresses: &[ListenAddress]| listening.send(addresses[0].clone()).unwrap();
    let server = tokio::spawn(options.serve(listening, async { stopped.await.unwrap() }));
    let endpoint = format!("http://{}", address.await.unwrap());

    // Only if it proves with the hash that this is the same history has the hub its epoch.
    let position = Bookmark {
        epoch: EPOCH,
        revision: 12,
    };
    let source = EtcdSource::to([endpoint]).everything();
    let source = source.resume(Cursor::from_bytes(&cursor()).unwrap(), [position]);
    let (hub, source, driver) = source.connect().await.unwrap();
    let driving = tokio::spawn(driver.run());
    assert_eq!(hub.bookmark(), position);
    let written = loop {
        match source.cursor() {
            Some(written) => break written,
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    assert_eq!(written.to_bytes(), cursor());
    source.close();
    driving.await.unwrap();
    stop.send(()).unwrap();
    server.await.unwrap().unwrap();
}
