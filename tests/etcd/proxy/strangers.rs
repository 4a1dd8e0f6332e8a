//! Something else than etcd answers at a member's address while a proxy starts.

use kvwatch_tests::etcd::{Client, Cluster, until_answered};

use super::super::source::relay::{Answers, Relay};
use super::proxy;

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_waits_until_the_stranger_is_gone() {
    let cluster = Cluster::start(1);
    let relay = Relay::to(&cluster.endpoints()[0], Answers::NotFound).await;
    let proxy = proxy(&[relay.url()], &[]);
    relay.wait_for_refusals(2).await;
    relay.set(Answers::Etcd);
    let client = Client::connect(proxy.address()).await;
    until_answered(async || client.put("a", "1").await).await;
}
