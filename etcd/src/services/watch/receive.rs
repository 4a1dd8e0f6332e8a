//! Receives events from a watcher of the hub, and encodes them as one response.

use std::task::{Context, Poll, ready};

use kvwatch::tokio::Paced;
use kvwatch::{EndReason, LagReason, RecvError, Revision, Watcher};

use super::host::Host;
use super::options::WatchSettings;
use super::response::{Fragments, WatchStreamResponse, frame_event};
use crate::services::response_part::Part;

/// The outcome of polling a watch.
pub(crate) enum WatchPoll {
    /// A response with events, or its fragments.
    Events(Events),
    /// The watch missed events that are compacted. It could start again at this revision.
    Compacted(Revision),
    /// The hub no longer has the events from `first` on. It has those from `oldest` on.
    Behind { first: Revision, oldest: Revision },
    /// The watch's next events could not be read or encoded, for this reason.
    Failed(String),
    /// The hub has ended, because its history was replaced.
    Replaced,
    /// No events.
    Empty,
    /// The watch engine has stopped.
    Ended,
    /// The source of earlier events has stopped.
    Interrupted,
}

/// The events of one response.
pub(crate) struct Events {
    pub(crate) responses: Vec<WatchStreamResponse>,
    /// The revision of the last event.
    pub(crate) last: Revision,
    /// Whether the watch has no more events at hand.
    pub(crate) complete: bool,
}

impl Events {
    pub(crate) fn of(fragments: Fragments, complete: bool) -> Self {
        let (responses, last) = fragments.finish();
        Self {
            responses,
            last,
            complete,
        }
    }
}

/// Takes the events of one response from the watcher. Pending if it has none now; then it wakes the
/// context once it has.
pub(super) fn receive<H: Host>(
    watcher: &mut Watcher,
    paced: &mut Paced,
    settings: &WatchSettings,
    host: &H,
    cx: &mut Context<'_>,
) -> Poll<WatchPoll> {
    if let Err(error) = ready!(paced.poll_ready(watcher, cx)) {
        return Poll::Ready(end(&error));
    }
    let batch = match ready!(watcher.poll_recv_batch(cx)) {
        Ok(batch) => batch,
        Err(error) => return Poll::Ready(end(&error)),
    };
    let options = &settings.options;
    if options.filter().is_none() {
        return Poll::Ready(WatchPoll::Empty);
    }
    let max_bytes = host.bounds().limits.message_bytes;
    let part = Part::of(&batch, max_bytes);
    let mut fragments = Fragments::new(settings.id, options.fragment, max_bytes, part.events);
    let encoded = settings.cache.encoded(
        &batch,
        part,
        &|event, bytes| frame_event(bytes, |bytes| host.encode_event(event, bytes)),
        |revision, event| fragments.add(revision, event),
    );
    if let Err(reason) = encoded {
        return Poll::Ready(WatchPoll::Failed(reason.to_owned()));
    }
    match part.end {
        Some(end) => batch.put_back_from(end),
        None => drop(batch),
    }
    Poll::Ready(WatchPoll::Events(Events::of(fragments, part.end.is_none())))
}

fn end(error: &RecvError) -> WatchPoll {
    match error {
        RecvError::Lagged(lagged) => match lagged.reason {
            LagReason::ReplayFailed => {
                WatchPoll::Failed("the store failed to read the events of this watch".to_owned())
            }
            LagReason::Removed => WatchPoll::Behind {
                first: lagged.first,
                oldest: lagged.last + 1,
            },
            // A client has no use for a difference between two states, and no watch starts at its
            // revision.
            _ => WatchPoll::Compacted(lagged.last + 1 + u64::from(lagged.heals)),
        },
        RecvError::Closed(EndReason::SourceReset) => WatchPoll::Replaced,
        RecvError::Closed(_) => WatchPoll::Ended,
    }
}
