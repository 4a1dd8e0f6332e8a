//! The server's messages, as updates and the status of the sink. The hub has the server's revisions and epochs.

use std::mem;
use std::time::Duration;

use kvwatch::source::{Behind, Sink, Update};
use kvwatch::{Change, PublishErrorKind, Publisher, Revision};

use super::backlog::Backlog;
use super::clock::Clock;
use crate::protocol::decode::Hello;
use crate::protocol::{Liveness, Proof};

const STALE: &str = "the server is reachable, but its own source is not live";

pub(super) struct Publishing {
    pub(super) sink: Sink,
    backlog: Backlog,
    /// What the server has last said about itself.
    server: Hello,
    /// The revision that heals the last lag, until it is published. The publisher stays before the lag meanwhile.
    healing: Option<Revision>,
    pub(super) clock: Clock,
    stale_after: Option<Duration>,
    /// Whether the proof of the greeting still waits for its revision.
    is_catching_up: bool,
    /// Whether the server gives proofs, and the client has not reached any.
    lacks_proof: bool,
}

type Published = Result<(), PublishErrorKind>;

impl Publishing {
    pub(super) fn new(
        sink: Sink,
        backlog: Backlog,
        server: Hello,
        clock: Clock,
        stale_after: Option<Duration>,
    ) -> Self {
        let mut publishing = Self {
            sink,
            backlog,
            server,
            healing: None,
            clock,
            stale_after,
            is_catching_up: true,
            lacks_proof: false,
        };
        publishing.report();
        publishing
    }

    /// Continues with the next hub.
    pub(super) fn start(&mut self, publisher: Publisher, backlog: Backlog, server: Hello) {
        let started = self.sink.apply(Update::Start(publisher.into()));
        started.expect("a sink accepts every start");
        (self.backlog, self.server) = (backlog, server);
        self.is_catching_up = true;
        self.report();
    }

    /// Ends the hub, because its revisions mean something else on the server now.
    pub(super) async fn reset(&mut self) {
        let reset = self.sink.apply(Update::Reset);
        reset.expect("a sink accepts every reset");
        // A read of the old backlog must not see the epoch of the next hub.
        self.sink.source().hub().ended().await;
    }

    /// Notes the end of a stream. The next one repeats a lag that is not healed yet.
    pub(super) fn disconnect(&mut self) {
        self.healing = None;
        if let Some(publisher) = self.sink.publisher() {
            publisher.await_lineage();
        }
    }

    /// Takes over a greeting. Returns whether the server's history continues that of the hub.
    pub(super) fn greet(&mut self, server: Hello) -> bool {
        self.server = server;
        self.is_catching_up = true;
        self.adopt_status()
    }

    /// Takes over the server's status. Returns as [`greet`](Self::greet).
    pub(super) fn set_status(&mut self, liveness: Liveness, proof: Option<Proof>) -> bool {
        self.server.liveness = liveness;
        if liveness == Liveness::Live {
            self.credit(proof);
        }
        self.adopt_status()
    }

    fn adopt_status(&mut self) -> bool {
        let is_stale = self.server.liveness != Liveness::Live;
        let continues = self.sink.publisher().is_some_and(|publisher| {
            // Adopting would claim for a moment that no later epoch exists.
            is_stale && publisher.hub().epoch() == self.server.epoch
                || publisher.adopt_lineage(self.server.lineage.clone())
        });
        if continues {
            self.report();
        }
        continues
    }

    fn report(&mut self) {
        self.check_caught_up();
        if self.server.liveness != Liveness::Live
            && let Some(publisher) = self.sink.publisher()
        {
            // The store behind a stale server may restart unseen.
            publisher.await_lineage();
        }
        match self.server.liveness {
            Liveness::Stale => self.sink.behind(STALE),
            Liveness::Live if self.is_caught_up() || self.sink.source().status().is_live() => {}
            Liveness::Live | Liveness::Behind => self.sink.behind(Behind),
        }
    }

    pub(super) fn check_caught_up(&mut self) {
        if self.revision() >= self.server.newest && mem::take(&mut self.is_catching_up) {
            self.credit(self.server.proof);
        }
        if self.server.liveness == Liveness::Live && self.is_caught_up() {
            self.sink.live();
        }
    }

    fn is_caught_up(&self) -> bool {
        !self.is_catching_up && !self.lacks_proof
    }

    /// Takes over a proof of what the server has sent so far.
    pub(super) fn credit(&mut self, proof: Option<Proof>) {
        let freshness = proof.and_then(|proof| self.clock.freshness(proof));
        if proof.is_some() && (freshness.is_none() || self.healing.is_some()) {
            self.lacks_proof = self.sink.source().freshness().is_none();
            return;
        }
        // The proof of the greeting must not replace a later one.
        self.is_catching_up &= self.revision() < self.server.newest;
        self.lacks_proof = false;
        let bounded = freshness.map(|freshness| freshness.with_stale_after(self.stale_after));
        self.sink.fresh(bounded);
    }

    pub(super) fn needs_new_clock(&self, proof: Option<Proof>) -> bool {
        let Some(freshness) = self.sink.source().freshness() else {
            return false;
        };
        let bound = freshness.stale_after();
        // On a link with a long delay, a new request doubles the age for a moment. That must not end "live".
        let is_harmless = freshness.age() < bound / 2 || freshness.is_stale();
        let is_behind = proof.is_some_and(|proof| self.clock.is_behind(proof));
        is_harmless && !is_behind && self.clock.is_imprecise(bound)
    }

    fn revision(&mut self) -> Revision {
        self.sink.publisher().map_or(0, |it| it.revision())
    }

    /// Publishes a transaction. Without changes, it only moves the hub's revision.
    pub(super) async fn publish(&mut self, revision: Revision, changes: Vec<Change>) -> Published {
        if let Some(healed) = self.healing.take_if(|healed| *healed <= revision) {
            if healed == revision {
                return self.sink.apply_async(Update::Resync(healed, changes)).await;
            }
            let unchanged = Update::Resync(healed, Vec::new());
            self.sink.apply_async(unchanged).await?;
        }
        if self.healing.is_none() && revision > self.revision() {
            let transaction = Update::Transactions(vec![(revision, changes)]);
            self.sink.apply_async(transaction).await?;
        }
        Ok(())
    }

    pub(super) async fn lag(&mut self, first: Revision, last: Revision, heals: bool) -> Published {
        self.publish(first.saturating_sub(1), Vec::new()).await?;
        // The difference is right only on top of the state directly before the lag.
        let is_before = self.healing.take().is_none() && self.revision() < first;
        if heals && is_before {
            self.healing = Some(last + 1);
            return Ok(());
        }
        let (first, last) = (self.revision() + 1, last + u64::from(heals));
        self.backlog.note_gap(first..=last);
        tracing::warn!("some changes cannot be passed on: watchers must read the state again");
        self.sink.apply(Update::Lost(last))
    }
}
