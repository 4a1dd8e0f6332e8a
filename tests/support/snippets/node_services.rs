/// Builds the node's gRPC services. A linearizable read waits until the node has reached `read_index`.
fn services<F>(node_id: u64, mirror: Mirror, read_index: impl Fn() -> F + Send + Sync + 'static) -> Etcd<HubStore>
where
    F: Future<Output = Result<Revision, Error>> + Send + 'static,
{
    let mut identity = Identity::default();
    identity.cluster_id = mirror.hub().epoch();
    identity.member_id = node_id;
    Etcd::for_mirror(mirror).identity(identity).read_barrier(Duration::from_secs(2), read_index).build()
}
