//! This server's identity, and its place in a cluster as its program states it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kvwatch::Revision;
use parking_lot::Mutex;

use crate::identity::Identity;
use crate::wire::etcdserverpb::{Member, ResponseHeader};

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) identity: Identity,
    membership: Mutex<Arc<Membership>>,
    /// A copy of the membership's term, so that a header takes no lock.
    term: AtomicU64,
}

/// A cluster as one node sees it.
#[derive(Debug)]
pub(crate) struct Membership {
    /// Sorted by ID, as in etcd. A node that was removed is not among them.
    pub(crate) members: Vec<Member>,
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    /// Whether the program has stated it. Otherwise the node leads a cluster of one.
    pub(crate) is_stated: bool,
}

impl Membership {
    pub(crate) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl Node {
    pub(crate) fn new(identity: Identity) -> Arc<Self> {
        let own = Member {
            id: identity.member_id,
            name: identity.name.clone(),
            peer_ur_ls: identity.peer_urls.clone(),
            client_ur_ls: identity.client_urls.clone(),
            is_learner: false,
        };
        let alone = Membership {
            members: vec![own],
            leader: Some(identity.member_id),
            term: identity.raft_term,
            is_stated: false,
        };
        Arc::new(Self {
            term: AtomicU64::new(alone.term),
            membership: Mutex::new(Arc::new(alone)),
            identity,
        })
    }

    pub(crate) fn id(&self) -> u64 {
        self.identity.member_id
    }

    pub(crate) fn membership(&self) -> Arc<Membership> {
        Arc::clone(&self.membership.lock())
    }

    pub(crate) fn set_membership(&self, mut members: Vec<Member>, leader: Option<u64>, term: u64) {
        members.sort_by_key(|member| member.id);
        let mut membership = self.membership.lock();
        *membership = Arc::new(Membership {
            members,
            leader,
            term,
            is_stated: true,
        });
        // Under the lock, so that concurrent calls leave both terms equal.
        self.term.store(term, Relaxed);
    }

    /// A complete header.
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.identity.cluster_id,
            member_id: self.id(),
            revision: revision.cast_signed(),
            raft_term: self.term.load(Relaxed),
        })
    }
}
