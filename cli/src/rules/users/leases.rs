//! The grant of each open stream, and its revocation.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use kvwatch::mirror::View;
use kvwatch::{Revision, Selector};
use kvwatch_http::terms::{self, Selection};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use super::claims::{self, Claimed};
use super::holding::{Holding, Known, LeaseError};
use super::horizon::Horizon;
use super::links::{Gains, Link};
use super::reasons::{self, ReasonLog};
use super::report;
use crate::args::Condition;
use crate::rules::group::{Group, Tuple};
use crate::rules::policy::Policy;
use crate::rules::stream::{self, intersect, nothing};

#[derive(Debug)]
pub(crate) struct Grants {
    policy: Arc<Policy>,
    /// The served tables that have a rule.
    announced: Selector,
    /// Those that have a public rule.
    public: Selector,
    /// The key of a stream without any granted one.
    nothing: Selector,
    /// Gives each set of keys an epoch. Each hub has another seed.
    epochs: RandomState,
    state: Mutex<State>,
    horizon: Mutex<Horizon>,
    /// Only the observer's thread uses it.
    was_in_doubt: AtomicBool,
    log: ReasonLog,
}

#[derive(Debug, Default)]
struct State {
    known: Known,
    holders: HashMap<u64, Holder>,
    /// The edge and the `from` of the links that concern a holder, and the holder's id.
    interests: BTreeSet<(usize, Group, u64)>,
    next_id: u64,
}

#[derive(Debug)]
struct Holder {
    paths: Vec<Path>,
    revoked: watch::Sender<bool>,
}

/// An edge on which a user's groups depend.
#[derive(Debug)]
struct Path {
    edge: usize,
    /// The user's groups of the edge's table.
    from: Vec<Group>,
    /// The values that they link to, in order.
    to: Vec<Tuple>,
}

impl Holder {
    fn interests(&self, id: u64) -> impl Iterator<Item = (usize, Group, u64)> {
        self.paths.iter().flat_map(move |path| {
            path.from
                .iter()
                .map(move |from| (path.edge, from.clone(), id))
        })
    }
}

/// The keys of a user, from a revision until the revocation of their lease.
pub(crate) struct Granted {
    pub(crate) keys: Selector,
    /// They have no keys, but the lease keeps them in memory.
    pub(crate) groups_of_sets: usize,
    pub(crate) since: Revision,
    pub(crate) lease: Lease,
}

impl Grants {
    /// `None` without rules.
    pub(crate) fn new(policy: &Arc<Policy>, served: &Selector) -> Option<Arc<Self>> {
        let granted = policy.tables.iter().filter(|table| !table.rules.is_empty());
        let granted = Selector::any(granted.map(|table| Selector::prefix(&table.prefix)));
        let public = policy
            .rules
            .iter()
            .filter(|rule| rule.is_public)
            .map(|rule| &policy.tables[rule.table]);
        let public = public
            .filter(|table| !table.is_set)
            .map(|table| Selector::prefix(&table.prefix));
        Some(Arc::new(Self {
            public: Selector::any(public),
            policy: Arc::clone(policy),
            announced: intersect(&granted, served)?,
            nothing: nothing(served)?,
            epochs: RandomState::new(),
            state: Mutex::default(),
            horizon: Mutex::default(),
            was_in_doubt: AtomicBool::new(true),
            log: ReasonLog::default(),
        }))
    }

    /// All that the rules read of a token. Logs each rule that cannot work for it.
    pub(crate) fn claimed(&self, token: &Value, rows: &View) -> Claimed {
        let claimed = claims::claimed(&self.policy, token);
        for id in (0..claimed.len()).filter(|id| claimed[*id].is_some()) {
            if let Some(reason) = reasons::find(&self.policy, id, token, rows) {
                self.log.write(&self.policy, id, &reason);
            }
        }
        claimed
    }

    /// Describes what a user with these claims gets of the rows.
    pub(crate) fn explain(
        &self,
        requirements: &[Condition],
        token: &Value,
        rows: &View,
        max_groups: usize,
    ) -> Result<Vec<String>, LeaseError> {
        let holding = Holding::derive(
            &self.policy,
            &claims::claimed(&self.policy, token),
            &self.state.lock().known,
            max_groups,
        )?;
        Ok(report::lines(
            &self.policy,
            requirements,
            token,
            &holding,
            rows,
        ))
    }

    /// Derives a user's keys from the newest rows, which may be ahead of the hub.
    pub(crate) fn lease(
        self: &Arc<Self>,
        claimed: &Claimed,
        is_visitor: bool,
        max_groups: usize,
    ) -> Result<Granted, LeaseError> {
        let (sender, revoked) = watch::channel(false);
        // One lock covers deriving and registering, so no transaction falls between them.
        let mut state = self.state.lock();
        let holding = Holding::derive(&self.policy, claimed, &state.known, max_groups)?;
        let paths = holding.targets.iter().map(|(edge, targets)| Path {
            edge: *edge,
            from: holding.groups[self.policy.edges[*edge].table]
                .keys()
                .cloned()
                .collect(),
            to: targets.keys().cloned().collect(),
        });
        let holder = Holder {
            paths: paths.collect(),
            revoked: sender,
        };
        let id = state.next_id;
        state.next_id += 1;
        state.interests.extend(holder.interests(id));
        state.holders.insert(id, holder);
        drop(state);
        let grants = Arc::clone(self);
        let keys = holding.keys(&self.policy);
        let epoch = self.epochs.hash_one(&keys);
        let mut since = holding.since();
        if is_visitor {
            since = since.max(self.horizon.lock().advance(Instant::now()));
        }
        Ok(Granted {
            keys,
            groups_of_sets: holding.groups_of_sets(&self.policy),
            since,
            lease: Lease {
                grants,
                id,
                is_visitor,
                epoch,
                revoked,
            },
        })
    }

    /// Dates a transaction that has events.
    pub(in crate::rules) fn note_commit(&self, revision: Revision) {
        self.horizon.lock().note_commit(revision, Instant::now());
    }

    /// Applies a transaction, and revokes the leases whose keys it changes. `rows` are the database's rows after it.
    pub(in crate::rules) fn observe(&self, mut gains: Gains, rows: &View) {
        let is_in_doubt = self
            .policy
            .granting()
            .any(|table| self.policy.tables[table].is_missing(rows));
        let was_in_doubt = self.was_in_doubt.swap(is_in_doubt, Ordering::Relaxed);
        if gains.is_empty() && is_in_doubt == was_in_doubt {
            // Most transactions change no link, and need not wait for requests that derive their grants.
            return;
        }
        let mut ended = Vec::new();
        let mut state = self.state.lock();
        gains.retain(|link, gain| state.known.links.add(link, *gain, rows.revision()));
        if is_in_doubt {
            state.known.since = None;
            state.interests.clear();
            ended.extend(state.holders.drain().map(|(_, holder)| holder));
        } else {
            state.known.since.get_or_insert(rows.revision());
        }
        for (link, gain) in &gains {
            if *gain < 0 {
                state.known.ended_links.insert(link, rows.revision());
            }
            for id in state.outdated_by(link) {
                ended.extend(state.remove(id));
            }
        }
        drop(state);
        for holder in ended {
            holder.revoked.send_replace(true);
        }
    }
}

impl State {
    /// The holders that gain or lose the target of a link that has begun or ended.
    ///
    /// This trusts a holder's groups of the edge's table. If those have changed too, a link of another edge outdates it.
    fn outdated_by(&self, link: &Link) -> Vec<u64> {
        let reaches_target = |from: &Group| {
            self.known.links.contains(&Link {
                from: from.clone(),
                ..link.clone()
            })
        };
        let is_outdated = |path: &Path| {
            path.edge == link.edge
                && path.to.binary_search(&link.to).is_ok() != path.from.iter().any(reaches_target)
        };
        let [first, last] = [0, u64::MAX].map(|id| (link.edge, link.from.clone(), id));
        let interested = self.interests.range(first..=last).map(|(_, _, id)| *id);
        interested
            .filter(|id| {
                self.holders
                    .get(id)
                    .is_some_and(|holder| holder.paths.iter().any(is_outdated))
            })
            .collect()
    }

    fn remove(&mut self, id: u64) -> Option<Holder> {
        let holder = self.holders.remove(&id)?;
        for interest in holder.interests(id) {
            self.interests.remove(&interest);
        }
        Some(holder)
    }
}

/// Keeps a stream's grant under observation, until it is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    grants: Arc<Grants>,
    id: u64,
    is_visitor: bool,
    epoch: u64,
    revoked: watch::Receiver<bool>,
}

impl Lease {
    /// Waits for the revocation. The future does not borrow the lease.
    pub(crate) fn revoked(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut revoked = self.revoked.clone();
        async move { _ = revoked.changed().await }
    }
}

impl terms::Lease for Lease {
    fn is_revoked(&self) -> bool {
        *self.revoked.borrow()
    }

    fn announced(&self) -> &Selector {
        if self.is_visitor {
            &self.grants.public
        } else {
            &self.grants.announced
        }
    }

    fn epoch(&self) -> u64 {
        self.epoch
    }

    fn select(
        &self,
        granted: &Selector,
        requested: &Selector,
        wants_prev: bool,
    ) -> Result<Selection, &'static str> {
        if intersect(requested, self.announced()).is_none() {
            return Err("no rule grants any of these keys: check the name of the table");
        }
        let selection = stream::select(granted, requested, wants_prev);
        Ok(selection.unwrap_or_else(|| self.grants.nothing.clone().into()))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let holder = self.grants.state.lock().remove(self.id);
        // Dropping a sender wakes its receivers, which must not happen under the lock.
        drop(holder);
    }
}
