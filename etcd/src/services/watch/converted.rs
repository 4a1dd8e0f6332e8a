//! The check of an event that a store has converted to etcd's.
//!
//! Nothing marks a value as a record, so `record::event` reads the end of a plain value as revisions. The client would
//! get a cut value, and resume at a revision that never comes.

use kvwatch::EventRef;
use prost::Message;

use crate::refusal_log::log_refusal;

const MISREAD: &str = "kvwatch: Store::event has returned a mod_revision that is ahead of its event. If the store \
    publishes plain values, call record::plain_event there, and remove your own Store::encode_event";

/// The part of `mvccpb.Event` that the check reads. Decoding skips all other fields, and allocates nothing.
#[derive(Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    /// Unsigned, so that a negative revision is too high as well.
    #[prost(uint64, tag = "3")]
    mod_revision: u64,
}

/// Fails if `encoded` has a revision that `event` cannot have. A store may count one ahead of its hub.
pub(super) fn check_converted(event: EventRef<'_>, encoded: &[u8]) -> Result<(), &'static str> {
    let kv = Event::decode(encoded).ok().and_then(|decoded| decoded.kv);
    if kv.is_some_and(|kv| kv.mod_revision > event.revision() + 1) {
        // etcd's Go client closes the watch without showing the reason.
        log_refusal("watch canceled", MISREAD);
        return Err(MISREAD);
    }
    Ok(())
}
