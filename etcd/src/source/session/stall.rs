//! The detection of a stalled watch.
//!
//! A watch is *stalled* if its stream is open, but no longer delivers changes. Silence alone does not show a stall:
//! etcd's revision also rises when keys outside the range change, and a healthy watch sends nothing for those.
//!
//! - A *probe* is a periodic, linearizable read of etcd's revision: see [`freshness`](crate::source::freshness).
//! - The *cursor* is the revision up to which the source has every change.
//! - A *stall check* compares the cursor with etcd's revision. One probe per `silence` (10 s by default) starts a check.
//! - The *target* is the revision that the watch must reach. It stays fixed across checks, so that a busy watch does
//!   not chase a moving revision.
//! - A *survey* lists the range at the target through a second connection, to the next member. It returns the number
//!   of keys, which reveals a missed delete, and their newest revision, which reveals a missed put. Only another member
//!   exposes a member that has diverged. If the next member fails, the source's own connection serves the survey.
//!
//! For example, the cursor is 40 and the watch sends nothing:
//!
//! ```text
//! 10 s  etcd is at 45, which becomes the target. The source requests progress.
//! 20 s  The watch is still silent at 40. The source surveys the range at 45.
//!       - The survey matches the source's keys: 41 to 45 changed only other keys. The watch is healthy.
//!       - The survey finds a key written at 43: the watch has stalled. The source switches to the next member.
//! ```

use std::mem;
use std::time::Instant;

use kvwatch::Revision;
use tonic::{Code, Status};

use super::Session;
use crate::source::freshness::{Observation, ProbeStart, StallBackoff};

/// The pause after a complete survey, as a multiple of its duration. Surveys then take at most 5 % of the time.
const SURVEY_PAUSE_FACTOR: u32 = 20;

impl Session {
    /// Records the result of a probe, and runs the stall check if it is due.
    ///
    /// An error makes the source switch to the next member.
    pub(super) async fn handle_probe(
        &mut self,
        probe: ProbeStart,
        response: Result<Revision, Status>,
    ) -> Result<(), Status> {
        let (Some(watch), Some(connection)) = (&mut self.watch, &self.connection) else {
            return Ok(());
        };
        // A short `stale_after` adds probes between the stall checks. Those must not make the source leave a member
        // sooner, so their failure counts only if it took a whole `silence`.
        let can_fail_over = probe.is_stall_check || probe.at.elapsed() >= self.options.silence;
        let revision = match response {
            Ok(revision) => revision,
            // A failure is also ignored if the watch has sent bytes since the probe began. The member works then,
            // and the cluster may only lack a leader for a moment.
            Err(_) if !can_fail_over || self.silence.since() >= probe.at => return Ok(()),
            // On a slow link, the probe's response waits behind a large read, such as a mirror's page.
            Err(error)
                if error.code() == Code::DeadlineExceeded
                    && connection.last_received() >= probe.at =>
            {
                return Ok(());
            }
            Err(error) => {
                // The session polls probes before the watch, so a response may be waiting unread. Without such a
                // response, the member serves neither reads nor the watch, and the source leaves it.
                let unread = watch.try_receive().await.ok_or(error)?;
                return self.handle_response(unread).await;
            }
        };
        // A linearizable read is never behind an earlier event. A proxy must have kept the watch open while etcd was
        // restored or wiped. The next connection compares the histories, and decides on the reset.
        if revision < probe.cursor {
            return Err(Status::unavailable("etcd's revision has gone back"));
        }
        self.proofs.probes.push(revision, probe.noted);
        // Find out while the watch is healthy whether the member answers progress requests. Later, a stalled member
        // would look like `etcd grpc-proxy`, which drops them.
        if connection.abilities.answers_progress && self.proofs.is_progress_unknown() {
            watch.request_progress();
            self.last_request = Some(Instant::now());
        }
        if !probe.is_stall_check {
            return Ok(());
        }
        let at = probe.at;
        self.check_for_stall(Observation { at, revision }).await
    }

    /// Checks whether the watch has every change up to the target. Without a target, `observed` becomes the target.
    ///
    /// Fails if the watch has stalled.
    async fn check_for_stall(&mut self, observed: Observation) -> Result<(), Status> {
        // The watch was silent if it has sent nothing since the previous check began.
        let was_silent = self.silence.since() < mem::replace(&mut self.last_check, observed.at);
        let is_new_target = self.target.is_none();
        let target = *self.target.get_or_insert(observed);
        if self.machine.cursor() < target.revision {
            // A survey reads every key, so it is the last resort. A new target gets until the next check, a watch
            // that has responded may be catching up, and the pause after the last survey must be over.
            let may_survey = !is_new_target && was_silent && self.next_survey <= Instant::now();
            // If a watch has stalled at this cursor before, etcd may only be slow. The backoff then waits for more
            // silent checks.
            let is_survey_due =
                may_survey && self.stall_backoff.note_silence(self.machine.cursor());
            if !is_survey_due {
                self.request_progress().await;
                return Ok(());
            }
            let (Some(watch), Some(own)) = (&mut self.watch, &self.connection) else {
                return Ok(());
            };
            let mut began = Instant::now();
            let other = self.members.connect_to_other(&self.options, &self.range);
            let on_other = async { other.await?.survey(target.revision).await };
            let surveying = async {
                if let Ok(survey) = on_other.await {
                    return Ok(survey);
                }
                // The next member is dead or frozen. Its timeout must not lengthen the pause.
                began = Instant::now();
                own.survey(target.revision).await
            };
            let survey = tokio::select! {
                biased;
                // The watch has responded during the survey, so it has not stalled. The target stays.
                response = watch.receive() => return self.handle_response(response).await,
                survey = surveying => survey,
            };
            self.next_survey = Instant::now() + began.elapsed() * SURVEY_PAUSE_FACTOR;
            // The target may be compacted. That says nothing about the watch, so the next check starts over with a
            // new target.
            let Ok((count, newest)) = survey else {
                self.target = None;
                return Ok(());
            };
            if !self.machine.matches_cache(count, newest) {
                self.stall_backoff.note_stall();
                return Err(Status::unavailable(
                    "the watch is silent, and etcd has later changes",
                ));
            }
            // The keys at the target equal those at the cursor, so the hub is current. A survey cannot see a key that
            // was created and deleted in between.
            self.proofs.reach(target.revision);
            // An earlier stall at this cursor was a false alarm, as from a member that has diverged.
            self.stall_backoff = StallBackoff::default();
            self.proofs.note_complete_watch(self.is_unanswered());
        }
        // The source has every change that etcd had when the target was read.
        self.fresh_as_of = Some(target.at);
        self.target = None;
        Ok(())
    }
}
