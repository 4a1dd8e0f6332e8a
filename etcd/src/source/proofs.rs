//! The proofs of freshness that the source reports to its [`Sink`], which owns the hub's publisher and status.
//!
//! A [probe](super::freshness) reads etcd's revision. It becomes a *proof* once the watch has reached that revision: the
//! hub then lacks no change from before the probe started. The hub's *age* is the time since that start.
//!
//! For example, a probe returns 45 while the watch is at 40. If 41 to 45 changed only keys outside the range, no event
//! arrives. The source then sends a *progress request*, and etcd responds that the watch is at 45. If the server cannot
//! answer such requests, the source writes the *fence*, a key in the range, and waits for its event.

use std::time::Duration;

use kvwatch::Revision;
use kvwatch::source::{Behind, Freshness, Probes, Sink};

use super::backlog::Backlog;
use super::options::EtcdSource;
use crate::keys::KeyRange;
use crate::wire::etcdserverpb::WatchResponse;

#[derive(Default)]
pub(super) struct Proofs {
    /// The probes whose revisions the watch has not reached yet.
    pub(super) probes: Probes<Revision>,
    /// The newest proof, until it is reported to the sink.
    unreported: Option<Freshness>,
    /// Whether the sink has a proof of the current history.
    is_proven: bool,
    progress: Progress,
}

/// Whether the server answers progress requests in practice. `etcd grpc-proxy` drops them, whatever version it
/// reports.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Unknown,
    Answered,
    Dropped,
}

impl Proofs {
    /// Learns from a response of the watch whether the server answers progress requests.
    ///
    /// `was_asked` says that a request was sent just before. Otherwise, an empty response is only a periodic
    /// notification.
    pub(super) fn note_response(&mut self, response: &WatchResponse, was_asked: bool) {
        let is_progress = response.events.is_empty() && !response.created && !response.canceled;
        if is_progress && was_asked {
            self.progress = Progress::Answered;
        }
    }

    /// Notes that a survey (see `session/stall.rs`) has shown that a silent watch has missed nothing.
    ///
    /// Only then does an unanswered request show that the server drops progress requests. A stalled watch does not
    /// answer either, and it must keep its last proof, so that the proof ages and the source turns stale.
    pub(super) fn note_complete_watch(&mut self, is_unanswered: bool) {
        // A server that has answered before does not drop requests, however silent it is now.
        if is_unanswered && self.progress == Progress::Unknown {
            self.progress = Progress::Dropped;
        }
    }

    /// Whether the member has yet to show that it answers progress requests.
    pub(super) fn is_progress_unknown(&self) -> bool {
        self.progress == Progress::Unknown
    }

    /// Whether a probe waits for a revision that a progress request may confirm.
    pub(super) fn needs_progress(&self) -> bool {
        self.probes.oldest().is_some() && self.progress != Progress::Dropped
    }

    /// Notes that the watch has sent every change up to this revision.
    pub(super) fn reach(&mut self, revision: Revision) {
        self.unreported = self.probes.take(revision).or(self.unreported);
    }

    /// Gives the sink the newest proof, and marks it as live or behind.
    ///
    /// The watch must be open, and its events must be published.
    pub(super) fn report(
        &mut self,
        sink: &mut Sink,
        options: &EtcdSource,
        answers_progress: bool,
        backlog: &Backlog,
    ) {
        // Without progress responses or a fence, a quiet range gets no regular proofs, and would look stale. The
        // source then reports no age, and is live while its watch is open and has no backlog.
        let Some(cycle) = self.cycle(options, answers_progress) else {
            self.is_proven = false;
            sink.fresh(None);
            if backlog.is_behind() {
                return sink.behind(Behind);
            }
            return sink.live();
        };
        if let Some(met) = self.unreported.take() {
            sink.fresh(met.with_cycle(cycle).with_stale_after(options.stale_after));
            self.is_proven = true;
        }
        if self.is_proven {
            sink.live();
        } else {
            // The source may have started in the past, so it is behind until its first proof.
            sink.behind(Behind);
        }
    }

    /// The usual time between two proofs. `None` if the watch cannot reach a revision that changed only other keys.
    fn cycle(&self, options: &EtcdSource, answers_progress: bool) -> Option<Duration> {
        // A watch of all keys gets an event for every revision, so it needs no progress responses.
        let sees_every_revision = options.range == Some(KeyRange::all());
        if sees_every_revision || answers_progress && self.progress != Progress::Dropped {
            return Some(options.silence);
        }
        // Without progress responses, only the fence's event moves the watch. One stall check writes the fence, and the
        // next check sees that the watch has arrived. A proof therefore takes two checks.
        options
            .fence
            .as_ref()
            .map(|_| options.silence.saturating_mul(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a source of a prefix still has an age after its progress requests went unanswered.
    fn has_age_after_silence(mut proofs: Proofs) -> bool {
        let options = EtcdSource::to(["http://127.0.0.1:1"]).prefix("k/");
        proofs.note_complete_watch(true);
        proofs.cycle(&options, true).is_some()
    }

    #[test]
    fn stalled_watch_keeps_its_age() {
        let mut proofs = Proofs::default();
        proofs.note_response(&WatchResponse::default(), true);
        assert!(has_age_after_silence(proofs));
    }

    #[test]
    fn member_that_never_answers_gives_no_age() {
        let mut proofs = Proofs::default();
        proofs.note_response(&WatchResponse::default(), false);
        assert!(!has_age_after_silence(proofs));
    }
}
