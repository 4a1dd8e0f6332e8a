//! The identity of the server.

/// The identity that clients see. Start from [`Identity::default`] and override fields.
///
/// Choose `cluster_id` when you create the store, and keep it. Clients take a server with another id for
/// another store. The nodes of a cluster share that id, and each has its own `member_id`. There,
/// [`Etcd::set_cluster`](crate::Etcd::set_cluster) replaces the term, the name and the URLs.
///
/// ```
/// use kvwatch_etcd::Identity;
///
/// let mut identity = Identity::default();
/// identity.cluster_id = 0x7c4a_90d1; // Chosen at random when the store was created.
/// identity.client_urls = vec!["http://127.0.0.1:2379".to_owned()];
/// assert_eq!(identity.name, "kvwatch");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// The cluster's id, in every response's header. Default: 1.
    pub cluster_id: u64,
    /// The member's id, in every response's header. Default: 1.
    pub member_id: u64,
    /// The Raft term, in every response's header. Default: 1.
    pub raft_term: u64,
    /// The member's name. Default: `kvwatch`.
    pub name: String,
    /// The URLs for clients, such as `http://127.0.0.1:2379`. For `0.0.0.0` and `[::]`, each client is told
    /// the address that it has reached. Default: none, and each client is told the URL that it used.
    pub client_urls: Vec<String>,
    /// The URLs for other members. Some programs take a member without them for one that
    /// never started. Default: the client URLs.
    pub peer_urls: Vec<String>,
    /// The version of etcd to report, by which some clients choose their behaviour. Default: `3.5.13`, the
    /// first version that never reports progress ahead of events.
    pub version: String,
}

impl Default for Identity {
    fn default() -> Self {
        Self {
            cluster_id: 1,
            member_id: 1,
            raft_term: 1,
            name: "kvwatch".to_owned(),
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            version: "3.5.13".to_owned(),
        }
    }
}
